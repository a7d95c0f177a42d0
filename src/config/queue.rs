//! Describes a consumer's queue, decides which events reach it, and finds its consumer's inbox.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::url::database::DatabaseAddress;
use super::{Database, Problem, Problems, Secret, Settings};
use crate::error::Result;
use crate::message::Address;
use crate::route::topic;

/// An event may wait this long by default, for the relay and for its consumer. `packaging/alerts.yml` has the same
/// limit.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// One `[[queue]]`; `QUEUE_KEYS` describes the fields.
#[derive(Debug, Clone, Default)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// The bindings include one to the default exchange, which every queue has.
    pub(crate) bindings: Vec<Binding>,
    /// This is `None` if the consumer keeps no inbox.
    pub(crate) consumer: Option<String>,
    pub(crate) inbox_url_file: Option<PathBuf>,
    pub(crate) max_wait: Option<Duration>,
    pub(crate) dead_letters: Option<String>,
    pub(crate) is_parallel: bool,
    /// This is false if others declare the queue.
    pub(crate) is_ours: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Binding {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    /// The time from which events came through this binding, in seconds since 1970.
    pub(crate) since: Option<f64>,
}

impl Queue {
    /// Returns the bindings through which a message to `destination` reaches this queue. No other code decides that.
    pub(crate) fn bindings_for<'a>(&'a self, destination: &'a Address) -> impl Iterator<Item = &'a Binding> {
        let Address { exchange, routing_key } = destination;
        self.bindings.iter().filter(move |binding| {
            binding.exchange == *exchange
                && if exchange.is_empty() {
                    binding.routing_key == *routing_key
                } else {
                    topic::matches(&binding.routing_key, routing_key)
                }
        })
    }

    /// Returns whether a message to `destination` that was `published` at that time has reached this queue.
    pub(crate) fn was_reached(&self, destination: &Address, published: f64) -> bool {
        self.bindings_for(destination).any(|binding| binding.since.is_none_or(|since| since <= published))
    }
}

impl Settings {
    pub(crate) fn queue(&self, name: &str) -> Option<&Queue> {
        self.queues.iter().find(|queue| queue.name == name)
    }

    pub(crate) fn queues_of<'a>(&'a self, consumer: &'a str) -> impl Iterator<Item = &'a Queue> {
        self.queues.iter().filter(move |queue| queue.consumer.as_deref() == Some(consumer))
    }

    /// Returns each consumer that keeps an inbox, with the file of that inbox's URL, in the order of the configuration.
    pub(crate) fn consumers(&self) -> Vec<(&str, Option<&Path>)> {
        let mut consumers = Vec::new();
        for queue in &self.queues {
            let Some(name) = queue.consumer.as_deref() else { continue };
            let consumer = (name, queue.inbox_url_file.as_deref());
            if !consumers.contains(&consumer) {
                consumers.push(consumer);
            }
        }
        consumers
    }

    /// Returns each inbox, as the file of its URL, with the names of its consumers.
    pub(crate) fn inboxes(&self) -> Vec<(Option<&Path>, Vec<&str>)> {
        let mut inboxes: Vec<(Option<&Path>, Vec<&str>)> = Vec::new();
        for (name, file) in self.consumers() {
            match inboxes.iter_mut().find(|(known, _)| *known == file) {
                Some((_, names)) => names.push(name),
                None => inboxes.push((file, vec![name])),
            }
        }
        inboxes
    }

    /// Returns the database of a consumer's inbox, or `None` if that is the outbox's database.
    pub(crate) fn inbox_of(&self, consumer: &str) -> Result<Option<Database>> {
        self.inbox_at(self.queues_of(consumer).find_map(|queue| queue.inbox_url_file.as_deref()))
    }

    /// Works like [`inbox_of`](Self::inbox_of), for the inbox whose URL is in `file`, or for the default inbox.
    pub(crate) fn inbox_at(&self, file: Option<&Path>) -> Result<Option<Database>> {
        let Some(path) = file else { return self.default_inbox.clone().transpose() };
        let source = format!("inbox_url_file {path:?}");
        let database = match Secret::from_file(path) {
            Ok(url) => self.database.of_inbox(url, &source),
            Err(error) => Err(Problem::new(source, format!("cannot read it: {error}"))),
        };
        Ok(Some(database.map_err(|problem| Problems(vec![problem]))?))
    }
}

impl Database {
    /// Returns an inbox's database, with this one's timeouts and `PG*` variables. `source` names the URL in errors,
    /// which never contain the URL itself.
    pub(crate) fn of_inbox(&self, url: Secret, source: &str) -> Result<Self, Problem> {
        if url.expose().lines().count() != 1 {
            return Err(Problem::new(source, "expected one line with the database's URL"));
        }
        DatabaseAddress::parse(url.expose(), &self.fallbacks).map_err(|why| Problem::new(source, why))?;
        Ok(Self { url: url.named(source), ..self.clone() })
    }
}
