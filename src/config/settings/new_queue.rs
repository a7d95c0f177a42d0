//! Holds a consumer's queue as it was given, in a `[[queue]]` or in Rust. Both go through the same validation
//! (`config/read/queue.rs`).

use std::path::Path;
use std::time::{Duration, SystemTime};

use chrono::{DateTime, SecondsFormat, Utc};

use super::given::{Given, Origin};

/// A consumer's queue, with its bindings and its inbox. Add it with [`Builder::queue`](crate::config::Builder::queue).
///
/// [`declare_with`](crate::declare_with) creates such queues. An [audit](crate::Outbox::audit) expects each event that
/// reaches one of them in its consumer's inbox. The relay itself declares no queue, and opens no inbox.
///
/// ```
/// use outboxd::Settings;
/// use outboxd::config::{NewQueue, NewRoute};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let settings = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost")
///     .route(NewRoute::new("order.*", "orders"))
///     .queue(NewQueue::new("billing").binding("orders", "order.#"))
///     .build()?;
/// # Ok(())
/// # }
/// ```
///
/// The setters have the names of the keys of a `[[queue]]` in the configuration file (`docs/queues.md`).
#[derive(Debug, Clone)]
#[must_use]
pub struct NewQueue {
    pub(crate) keys: GivenKeys,
    pub(crate) bindings: Vec<GivenKeys>,
}

/// The keys of a queue or of a binding, with their values not yet parsed.
#[derive(Debug, Clone)]
pub(crate) struct GivenKeys {
    pub(crate) entries: Vec<Given>,
    /// The place where the queue or the binding begins.
    pub(crate) origin: Origin,
}

impl GivenKeys {
    fn in_code(keys: &[(&str, &str)]) -> Self {
        let entries = keys.iter().map(|(key, value)| Given::new(*key, *value, Origin::Code)).collect();
        Self { entries, origin: Origin::Code }
    }

    /// Returns the last value that was given for the key.
    pub(crate) fn get(&self, key: &str) -> Option<&Given> {
        self.entries.iter().rfind(|entry| entry.name == key)
    }
}

impl NewQueue {
    /// Creates a queue without a binding, which only a [route to that queue](crate::config::NewRoute::to_queue)
    /// reaches.
    pub fn new(name: &str) -> Self {
        Self { keys: GivenKeys::in_code(&[("name", name)]), bindings: Vec::new() }
    }

    /// Adds a binding. In `routing_key`, `*` stands for one word and `#` for any number of words. Give `#` for a fanout
    /// exchange. If such events flow already, use [`binding_since`](Self::binding_since).
    pub fn binding(mut self, exchange: &str, routing_key: &str) -> Self {
        self.bindings.push(GivenKeys::in_code(&[("exchange", exchange), ("routing_key", routing_key)]));
        self
    }

    /// Adds a binding whose events are expected only from the time `since`. That must be a fixed time: one that moves
    /// on, such as the current time, hides every earlier loss.
    ///
    /// For the events that a route sends straight to the queue, give an empty `exchange` and the queue's name.
    pub fn binding_since(mut self, exchange: &str, routing_key: &str, since: SystemTime) -> Self {
        let since = DateTime::<Utc>::from(since).to_rfc3339_opts(SecondsFormat::Micros, true);
        let keys = [("exchange", exchange), ("routing_key", routing_key), ("since", &since)];
        self.bindings.push(GivenKeys::in_code(&keys));
        self
    }

    /// Sets the name under which the consumer records events in its inbox. The default is the queue's name. An empty
    /// name says that the consumer keeps no inbox.
    pub fn consumer(self, consumer: &str) -> Self {
        self.set("consumer", consumer)
    }

    /// Names a file with the URL of the inbox's database. By default the inbox is in the outbox's database.
    pub fn inbox_url_file(self, path: impl AsRef<Path>) -> Self {
        self.set("inbox_url_file", path.as_ref().display())
    }

    /// Sets how long after its publication an event may stay unhandled. The default is five minutes.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        self.set("max_wait", humantime::format_duration(max_wait))
    }

    /// Names the dead-letter queue, or none if the name is empty. The default is the queue's name with `.dead`.
    pub fn dead_letters(self, queue: &str) -> Self {
        self.set("dead_letters", queue)
    }

    /// Lets several consumers work at once, which gives up the order of events. By default only one works at a time.
    pub fn parallel(self, parallel: bool) -> Self {
        self.set("parallel", parallel)
    }

    /// Says whether outboxd declares the queue, as it does by default. A queue that others declare has no dead-letter
    /// queue, unless you name one.
    pub fn declare(self, declare: bool) -> Self {
        self.set("declare", declare)
    }

    fn set(mut self, key: &str, value: impl ToString) -> Self {
        self.keys.entries.push(Given::new(key, value.to_string(), Origin::Code));
        self
    }
}
