//! Declares the queues of `[[queue]]`, with their exchanges and bindings. It deletes nothing, and no relay calls it.

use std::collections::{BTreeSet, HashSet};
use std::fmt;

use serde_json::{Map, Value};

use super::amiquip::client::{ANSWER_LIMIT, Client};
use super::amiquip::convert::{ACCESS_REFUSED, ChannelError, Closed, PRECONDITION_FAILED};
use super::declare::UNREPORTED;
use super::{CLOSE_MAX, LookupResult, Session};
use crate::config::Settings;
use crate::config::queue::{Binding, Queue};
use crate::error::{Error, Kind, Result, Server};
use crate::route::Declare;

/// RabbitMQ 4 removes a message after 20 deliveries by default, and no value switches that off in every version.
const DELIVERY_LIMIT: i32 = 1_000_000_000;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Object<'a> {
    /// The type is that of a new exchange. One that exists is left alone.
    Exchange(&'a str, Declare),
    Queue(&'a str),
    Binding(&'a str, &'a Binding),
}

/// What has become of an object, or would in a dry run.
#[derive(Debug)]
pub(crate) enum Declared {
    Created,
    Exists,
    /// AMQP does not say whether a binding is new.
    Bound,
    Refused(Error),
}

impl fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exchange(name, _) => write!(f, "exchange {name:?}"),
            Self::Queue(name) => write!(f, "queue {name:?}"),
            Self::Binding(queue, Binding { exchange, routing_key, .. }) => {
                write!(f, "queue {queue:?} to exchange {exchange:?} for {routing_key:?}")
            }
        }
    }
}

/// Creates the [queues](crate::config::NewQueue) of these settings, with their dead-letter queues, exchanges and
/// bindings, as `outboxd declare` does. It can be called again, deletes nothing, and needs no database.
///
/// The broker's user needs all three permissions on those queues and exchanges. For a dead-letter queue, it also needs
/// the write permission on `amq.default`.
///
/// # Errors
/// Fails if the settings have no queue, or if the broker cannot be reached. If the broker refuses something, as it does
/// a queue that exists with other arguments, the rest is still declared, and the first refusal is returned.
pub fn declare_with(settings: &Settings) -> Result<()> {
    declare(settings, false, &mut |_, _| {})
}

/// Works like [`declare_with`], and calls `report` for each object.
pub(crate) fn declare(
    settings: &Settings,
    is_dry_run: bool,
    report: &mut dyn FnMut(Object<'_>, &Declared),
) -> Result<()> {
    if settings.queues.is_empty() {
        let remedy =
            "name the relay's configuration with --config, and give it a [[queue]] for each consumer";
        return Err(Error::new(Kind::Configuration, "the configuration has no [[queue]]").with_remedy(remedy));
    }
    let session = Session::with(&Settings { workers: 1, ..settings.clone() })?;
    let mut run = Declaring { session, is_dry_run, report, first_refusal: None };
    let done = run.all(settings);
    run.session.close(CLOSE_MAX);
    done.and(run.first_refusal.map_or(Ok(()), Err))
}

struct Declaring<'a> {
    session: Session,
    is_dry_run: bool,
    report: &'a mut dyn FnMut(Object<'_>, &Declared),
    first_refusal: Option<Error>,
}

impl Declaring<'_> {
    fn all(&mut self, settings: &Settings) -> Result<()> {
        let queues = || settings.queues.iter().filter(|queue| queue.is_ours);
        let exchanges =
            BTreeSet::from_iter(queues().flat_map(named_bindings).map(|binding| &binding.exchange));
        for exchange in exchanges {
            let of_route = settings.routing.declared().find(|(name, _)| name == exchange);
            self.exchange(exchange, of_route.map_or(Declare::Topic, |(_, kind)| kind))?;
        }

        let mut dead_letter_queues = HashSet::new();
        for queue in queues() {
            if let Some(name) = &queue.dead_letters {
                if dead_letter_queues.insert(name) {
                    self.queue(name, &keeping_messages())?;
                }
            }
            // A queue with other arguments is bound all the same, because it would otherwise miss events.
            if self.queue(&queue.name, &arguments(queue))? {
                for binding in named_bindings(queue) {
                    self.binding(&queue.name, binding)?;
                }
            }
        }
        Ok(())
    }

    fn exchange(&mut self, name: &str, kind: Declare) -> Result<()> {
        let object = Object::Exchange(name, kind);
        let declared = match self.session.find_exchange(name)? {
            LookupResult::Found => Declared::Exists,
            _ if self.is_dry_run => Declared::Created,
            _ => self
                .request(object, name, |client| client.declare_exchange(name, kind))?
                .unwrap_or(Declared::Created),
        };
        self.record(object, declared);
        Ok(())
    }

    /// Returns whether the queue exists afterwards, or would. Declaring a queue that exists only compares its
    /// arguments, so a dry run does that too.
    fn queue(&mut self, name: &str, arguments: &Map<String, Value>) -> Result<bool> {
        let object = Object::Queue(name);
        let existed = !self.session.find_queue(name, ANSWER_LIMIT)?.is_some_and(|found| found.is_missing());
        let mut refused = None;
        if existed || !self.is_dry_run {
            refused = self.request(object, name, |client| client.declare_queue(name, arguments))?;
        }
        let exists = existed || refused.is_none();
        self.record(object, refused.unwrap_or(if existed { Declared::Exists } else { Declared::Created }));
        Ok(exists)
    }

    fn binding(&mut self, queue: &str, binding: &Binding) -> Result<()> {
        let object = Object::Binding(queue, binding);
        let mut refused = None;
        if !self.is_dry_run {
            let Binding { exchange, routing_key, .. } = binding;
            let names = format!("{queue}{exchange}");
            refused =
                self.request(object, &names, |client| client.bind_queue(queue, exchange, routing_key))?;
        }
        self.record(object, refused.unwrap_or(Declared::Bound));
        Ok(())
    }

    /// Returns the broker's refusal of a request about these `names`, if any.
    fn request(
        &mut self,
        object: Object<'_>,
        names: &str,
        request: impl FnMut(&mut Client) -> Result<(), Closed>,
    ) -> Result<Option<Declared>> {
        let unknown = ChannelError { code: 0, text: UNREPORTED.into() };
        let answer = self.session.request_about(names, unknown, request);
        let Some(error) = self.session.refusal_of(answer)? else { return Ok(None) };
        let (kind, remedy) = match error.code {
            ACCESS_REFUSED => (
                Kind::Denied(Server::Broker),
                "set AMQP_URL to the login of a user who may declare it, such as admin",
            ),
            PRECONDITION_FAILED => (
                Kind::Configuration,
                "a queue's arguments cannot be changed; let parallel and dead_letters describe the queue as it is, or \
                 set declare = false (docs/queues.md)",
            ),
            _ => (Kind::Configuration, "see the broker's log"),
        };
        let verb = if matches!(object, Object::Binding(..)) { "bind" } else { "declare" };
        let what = format!("the broker has refused to {verb} {object}: {error}");
        Ok(Some(Declared::Refused(Error::new(kind, what).with_remedy(remedy))))
    }

    fn record(&mut self, object: Object<'_>, declared: Declared) {
        (self.report)(object, &declared);
        if let Declared::Refused(error) = declared {
            self.first_refusal.get_or_insert(error);
        }
    }
}

/// Returns the bindings apart from that to the default exchange, which the broker makes itself.
fn named_bindings(queue: &Queue) -> impl Iterator<Item = &Binding> {
    queue.bindings.iter().filter(|binding| !binding.exchange.is_empty())
}

/// With these arguments, a queue drops no message when it is full, or when its consumer keeps crashing.
fn keeping_messages() -> Map<String, Value> {
    Map::from_iter([
        ("x-queue-type".into(), "quorum".into()),
        ("x-overflow".into(), "reject-publish".into()),
        ("x-delivery-limit".into(), DELIVERY_LIMIT.into()),
    ])
}

/// Never change these arguments, because the broker refuses them for each queue that was declared with the old ones.
fn arguments(queue: &Queue) -> Map<String, Value> {
    let mut arguments = keeping_messages();
    if !queue.is_parallel {
        arguments.insert("x-single-active-consumer".into(), true.into());
    }
    if let Some(dead_letters) = &queue.dead_letters {
        arguments.insert("x-dead-letter-exchange".into(), "".into());
        arguments.insert("x-dead-letter-routing-key".into(), dead_letters.as_str().into());
        arguments.insert("x-dead-letter-strategy".into(), "at-least-once".into());
    }
    arguments
}
