//! Checks the broker: the connection, its alarms, and the exchanges and queues that events go to.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::config::Settings;
use crate::diagnosis::split;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Kind, Result, Server};
use crate::event::Reason;
use crate::outbox::inspect::Inspector;
use crate::publisher::{
    self, ANSWER_LIMIT, BrokerInfo, CLOSE_MAX, ConnectedNode, LookupResult, NodeSurvey, Session,
};
use crate::route::{Declare, RouteTable};
use crate::text;

use super::queues;
use super::routing::{self, Routed, Seen, There};
use crate::error::finding::{Finding, State};

/// The RabbitMQ versions on which outboxd is tested.
const TESTED: &str = "3.10, 4.0 and 4.3";

/// The broker says within this time that a queue is missing, because that answer does not involve the queue.
const MISSING_QUEUE_LIMIT: Duration = Duration::from_secs(2);

/// Returns a warning if PostgreSQL would end a frozen relay's claim before RabbitMQ closes that relay's connection. On
/// waking, the relay could then publish events that another relay has already sent.
pub(crate) fn short_claim(settings: &Settings) -> Option<Finding> {
    let idle = settings.database.claim_max_idle;
    let (cause, remedy) = match publisher::heartbeat_timeout(settings.amqp_url.expose()) {
        Some(cut_off) if idle >= cut_off => return None,
        Some(cut_off) => (
            format!("claim_max_idle {idle:?} is below the {cut_off:?} that the broker takes to close"),
            "raise claim_max_idle, or lower heartbeat in AMQP_URL",
        ),
        None => ("with heartbeat=0 the broker never closes".into(), "take heartbeat=0 out of AMQP_URL"),
    };
    let text = format!(
        "{cause} a connection that has stopped responding, so a relay that freezes and resumes may \
         publish events that another relay has already sent"
    );
    Some(Finding::warning("claim_max_idle", text, remedy))
}

/// Returns the findings about the broker, and records in each route's `there` whether its destination exists.
/// `knows_routes` is false if `routes` may not be those of the relay. `inspector` is `None` if the table is unusable.
pub(super) fn check(
    settings: &Settings,
    routes: &mut [Routed],
    seen_queues: &mut Vec<queues::Queue>,
    knows_routes: bool,
    inspector: Option<&mut Inspector>,
) -> Vec<Finding> {
    let url = settings.amqp_url.expose();
    let began = Instant::now();
    // The survey opens a channel for every worker, so that it fails if the broker's channel limit is too low.
    let survey = match Session::survey(settings) {
        Ok(survey) => survey,
        Err(error) => return vec![Finding::of("broker", &error)],
    };
    let mut findings = vec![reached(url, began.elapsed())];
    findings.extend(nodes(&survey));
    if let Some(inspector) = inspector {
        findings.push(relays(inspector, &survey.session.connected_to));
    }

    let mut session = survey.session;
    findings.push(version(&session.broker()));
    // The exchanges and queues are looked up before the test message is published, because during an alarm the broker
    // stops answering a connection that has published.
    *seen_queues = queues::read(&mut session, settings);
    findings.extend(queues::findings(seen_queues, settings));
    match targets(&mut session, &settings.routing, routes) {
        Ok(seen) => {
            let refusal = session.refusal_of_test_message();
            let seen = if refusal.is_ok() { with_write_denials(&mut session, seen) } else { seen };
            findings.push(match refusal {
                Ok(None) => Finding::ok("alarms", "none: the broker takes messages"),
                Ok(Some(refusal)) if refusal.reason() == Some(Reason::Denied) => {
                    default_exchange_denied(knows_routes && routing::uses_default_exchange(settings, routes))
                }
                Ok(Some(refusal)) => Finding::warning(
                    "alarms",
                    format!("not known: the broker refused the test message: {}", refusal.into_text()),
                    "see the broker's log, because it may refuse events for the same reason",
                ),
                Err(error) => Finding::of("alarms", &error),
            });
            findings.extend(seen.into_iter().map(|(_, finding)| finding));
        }
        Err(error) => findings.push(Finding::of("exchange", &error)),
    }
    session.close(CLOSE_MAX);
    findings
}

/// Returns a finding for each broker node, if the URL names several. A node that is down is only a warning, because the
/// relay uses another.
fn nodes(NodeSurvey { usable, failed, .. }: &NodeSurvey) -> Vec<Finding> {
    if usable.len() + failed.len() < 2 {
        return Vec::new();
    }
    let good = usable.iter().map(|connected| {
        let text = format!("{} accepts the login, and is in cluster {:?}", connected.node, connected.cluster);
        Finding::ok("broker_node", text)
    });
    let bad = failed.iter().map(|(node, error)| {
        let remedy = match error.remedy() {
            Some(_) => error.steps().clone(),
            None => "see that node's log; meanwhile the relay uses the other nodes".into(),
        };
        Finding::warning("broker_node", format!("{node} {}", error.what()), remedy)
    });
    let mut findings: Vec<_> = good.chain(bad).collect();
    findings.sort_by(|a, b| a.text.cmp(&b.text));

    let names: BTreeSet<_> =
        usable.iter().filter(|node| split::is_named(node)).map(|node| &node.cluster).collect();
    if names.len() > 1 {
        let text =
            "the broker's hosts belong to different clusters, so each cluster gets only a part of the events";
        findings.push(Finding::warning("broker_node", text, "name only nodes of one cluster in AMQP_URL"));
    }
    findings
}

/// Returns the finding that says whether a relay on this table stands by, or has another broker.
fn relays(inspector: &mut Inspector, connected_to: &ConnectedNode) -> Finding {
    let peers = match inspector.peers(split::facts(connected_to, "check", None)) {
        Ok(peers) => peers,
        Err(error) => {
            let text = format!("not checked: {}", error.what());
            return Finding::warning(
                "relays",
                text,
                "make sure that all relays of this table have one broker",
            );
        }
    };
    let none = "found no relay on this table that uses another broker; relays behind a connection pooler \
        cannot be detected";
    match (split::obstacle(connected_to, &peers), split::stand_by(&peers)) {
        (Some(obstacle), _) => Finding::of("relays", &obstacle.error()),
        (None, Some(stand_by)) => Finding { item: "relays", ..stand_by },
        (None, None) => Finding::ok("relays", none),
    }
}

/// Returns the finding that the broker's alarms are unknown, because the user may not publish the test message to the
/// default exchange. The remedy is not a command, because `rabbitmqctl` can only replace permissions, and we cannot
/// read them.
fn default_exchange_denied(uses_default: bool) -> Finding {
    let text = "not known: the test for alarms needs the default exchange, but the user has no permission \
        to publish to that exchange";
    let remedy = "add amq.default to the user's write permission";
    if !uses_default {
        return Finding::warning(
            "alarms",
            format!("{text}; an event that is routed there would be refused"),
            remedy,
        );
    }
    let text = format!("{text}; events are routed there, and will be refused");
    Finding::error("alarms", Kind::Denied(Server::Broker), text).with_remedy(remedy)
}

fn reached(url: &str, took: Duration) -> Finding {
    let (user, is_encrypted) = publisher::login(url);
    let who = user.map_or("by its certificate".into(), |user| format!("as {user}"));
    let how = if is_encrypted { "over TLS" } else { "without TLS" };
    let address = publisher::describe_url(url);
    Finding::ok("broker", format!("{address} accepts the login {who}, {how}, after {}", text::duration(took)))
}

fn version(broker: &BrokerInfo) -> Finding {
    let BrokerInfo { product, version } = broker;
    let tested = format!("outboxd is tested on RabbitMQ {TESTED}");
    if product != "RabbitMQ" {
        return Finding::warning("broker_version", format!("{product} {version} is not RabbitMQ"), tested);
    }
    Finding::ok("broker_version", format!("{product} {version}; {tested}"))
}

/// A finding about an exchange or a queue. The first field is the exchange's name if the exchange may exist, so that
/// its write permission can be tested afterwards.
type Target = (Option<String>, Finding);

/// Asks the broker whether each exchange in `routes` exists, and each queue that events reach through the default
/// exchange. Records the answers in the routes, and returns the findings.
fn targets(session: &mut Session, routing: &RouteTable, routes: &mut [Routed]) -> Result<Vec<Target>> {
    let exchange_of = |route: &Routed| match route.to() {
        Some(("", _)) | None => None,
        Some((exchange, _)) => Some(exchange.to_owned()),
    };
    let mut findings = Vec::new();
    let exchanges: BTreeSet<_> = routes.iter().filter_map(exchange_of).collect();
    for exchange in exchanges {
        let lookup = session.find_exchange(&exchange)?;
        let mut its_routes: Vec<_> =
            routes.iter_mut().filter(|route| exchange_of(route).as_ref() == Some(&exchange)).collect();
        let kind = its_routes.iter().find_map(|route| type_to_declare(routing, route));
        if lookup.is_missing() {
            if let Some(kind) = kind {
                let needs_binding = its_routes.iter().any(|route| !route.accepts_unroutable);
                findings.push((None, to_be_declared(session, &exchange, kind, needs_binding)?));
                continue;
            }
        }
        for route in &mut its_routes {
            route.there = there(&lookup);
        }
        findings.push(match lookup {
            LookupResult::Found => {
                let warning = match kind {
                    Some(kind) => declared_otherwise(session, &exchange, kind)?,
                    None => None,
                };
                let is_there = Finding::ok("exchange", format!("{exchange:?} is there"));
                (Some(exchange.clone()), warning.unwrap_or(is_there))
            }
            LookupResult::Hidden => (Some(exchange.clone()), hidden("exchange", "exchange", &exchange)),
            LookupResult::Unusable(_, why) | LookupResult::NotDeclared(why) => (None, why),
        });
    }

    let queues: BTreeSet<_> = routes.iter().filter_map(Routed::queue).map(str::to_owned).collect();
    let mut limit = ANSWER_LIMIT;
    for queue in queues {
        let Some(lookup) = session.find_queue(&queue, limit)? else {
            // A busy queue gets time to answer, but the waits for many silent queues must not add up.
            limit = MISSING_QUEUE_LIMIT;
            let text = format!("it is not known whether queue {queue:?} works: it has not answered in time");
            let remedy =
                Remedy::step("look at the queue's state with:", ShellCommand::new("rabbitmqctl list_queues"));
            let finding = Finding::error("route", Kind::Unavailable(Server::Broker), text);
            findings.push((None, finding.with_remedy(remedy)));
            continue;
        };
        for route in routes.iter_mut().filter(|route| route.queue() == Some(&queue)) {
            route.there = there(&lookup);
        }
        if lookup == LookupResult::Hidden {
            findings.push((None, hidden("route", "queue", &queue)));
        }
    }
    Ok(findings)
}

/// Tests the write permission on each exchange, and replaces the exchange's finding with an error if it is missing.
fn with_write_denials(session: &mut Session, mut targets: Vec<Target>) -> Vec<Target> {
    for (exchange, finding) in &mut targets {
        let Some(exchange) = exchange else { continue };
        match session.write_denial(exchange) {
            Ok(Some(why)) => *finding = denied(&why),
            Err(error) => {
                *finding = Finding::of("exchange", &error);
                break;
            }
            Ok(None) => {}
        }
    }
    targets
}

fn denied(why: &str) -> Finding {
    Finding::error("exchange", Kind::Denied(Server::Broker), why).with_remedy(
        "give the broker's user the write permission on the exchange, or route the events elsewhere",
    )
}

/// A configured exchange or queue for which the broker would refuse every event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RejectedDestination {
    pub(crate) exchange: String,
    /// The name of the missing queue. It is set only if the exchange is the default exchange and the user may publish
    /// to it.
    pub(crate) queue: Option<String>,
    pub(crate) finding: Finding,
}

impl RejectedDestination {
    pub(crate) fn covers(&self, exchange: &str, routing_key: &str) -> bool {
        self.exchange == exchange && self.queue.as_ref().is_none_or(|queue| queue == routing_key)
    }
}

/// Returns the configured destinations if the broker would refuse events for every one of them. Returns an empty list
/// if at least one is usable. The exchanges that routes ask to declare are declared first.
///
/// # Errors
/// Fails if the broker blocks publishers, or the connection is lost.
pub(crate) fn rejected_destinations(
    session: &mut Session,
    settings: &Settings,
) -> Result<Vec<RejectedDestination>> {
    session.forget_missing();
    session.declare_route_exchanges()?;
    let routes = routing::destinations(settings, &[]);
    let mut destinations = BTreeMap::new();
    for routed in &routes {
        let queue = if routed.accepts_unroutable { None } else { routed.queue() };
        if let Some((exchange, _)) = routed.to() {
            destinations.insert((exchange, queue), Some(routed));
        }
    }
    if routes.is_empty() && routing::uses_default_exchange(settings, &routes) {
        // Every event goes through the default exchange, to a queue whose name depends on the event.
        destinations.insert(("", None), None);
    }

    let mut rejected = Vec::new();
    for ((exchange, queue), routed) in destinations {
        let of_exchange = |finding| RejectedDestination { exchange: exchange.into(), queue: None, finding };
        if let LookupResult::Unusable(Reason::NoExchange, why) | LookupResult::NotDeclared(why) =
            session.find_exchange(exchange)?
        {
            rejected.push(of_exchange(why));
        } else if let Some(why) = session.write_denial(exchange)? {
            rejected.push(of_exchange(denied(&why)));
        } else if let Some(finding) = missing_queue(session, routed)? {
            rejected.push(RejectedDestination { queue: queue.map(Into::into), ..of_exchange(finding) });
        } else {
            return Ok(Vec::new());
        }
    }
    rejected.dedup();
    Ok(rejected)
}

/// Returns the error of a route that leads to one queue, if that queue is missing.
fn missing_queue(session: &mut Session, routed: Option<&Routed>) -> Result<Option<Finding>> {
    let Some(routed) = routed else { return Ok(None) };
    let Some(queue) = routed.queue() else { return Ok(None) };
    let Some(lookup) = session.find_queue(queue, MISSING_QUEUE_LIMIT)? else { return Ok(None) };
    Ok(Routed { there: there(&lookup), ..routed.clone() }.finding())
}

/// A destination that accepts messages but does not confirm them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Silence {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    /// True if the routing key is a pattern such as `order.*`, and the events of the whole group wait.
    pub(crate) is_group: bool,
    /// False if the broker has confirmed nothing else either, so that the relay's node may be at fault.
    pub(crate) is_queue_at_fault: bool,
}

impl Silence {
    pub(crate) fn finding(&self) -> Finding {
        let Self { exchange, routing_key, .. } = self;
        let queue = match exchange.as_str() {
            "" => format!("queue {routing_key:?}"),
            _ => format!("a queue behind exchange {exchange:?} and routing key {routing_key:?}"),
        };
        let (cause, others, first_step) = if self.is_queue_at_fault {
            (queue, "other events are still sent", Remedy::default())
        } else {
            (
                format!("either the broker node or {queue}"),
                "the relay keeps trying new connections",
                Remedy::step("check the nodes with:", ShellCommand::new("rabbitmqctl cluster_status")),
            )
        };
        let waiting = if self.is_group {
            "the events with such a routing key wait, possibly also those for queues that work"
        } else {
            "the events for that queue wait"
        };
        Finding::warning(
            "destination",
            format!("{cause} confirms nothing that the relay sends, so {waiting}; {others}"),
            first_step
                .then_step("check the queue with:", ShellCommand::new("rabbitmqctl list_queues name state"))
                .then_step(
                    "for a quorum queue, also run:",
                    ShellCommand::new("rabbitmq-queues quorum_status QUEUE"),
                ),
        )
    }
}

/// Returns the type with which the relay would declare the exchange of these events, if it were missing.
fn type_to_declare(routing: &RouteTable, routed: &Routed) -> Option<Declare> {
    let (exchange, _) = routed.to()?;
    match routed.seen {
        Seen::Table(_) => routing.type_to_declare(exchange, &routed.event_type),
        // `event_type` holds a route's pattern here, not a real event type, so the lookup uses only the exchange's
        // name.
        Seen::Route => routing.declared().find(|(name, _)| *name == exchange).map(|(_, kind)| kind),
    }
}

/// Returns the finding for a missing exchange that the relay will declare. `needs_binding` is true if a route to the
/// exchange refuses unroutable events; every event is unroutable until a queue is bound.
fn to_be_declared(
    session: &mut Session,
    exchange: &str,
    kind: Declare,
    needs_binding: bool,
) -> Result<Finding> {
    if let Some(why) = session.declare_denial(exchange, kind)? {
        return Ok(Finding { state: State::Error(Kind::Denied(Server::Broker)), ..why });
    }
    let text = format!("{exchange:?} is missing; the relay will declare it, with the type {}", kind.name());
    if !needs_binding {
        return Ok(Finding::ok("exchange", text));
    }
    Ok(Finding::warning(
        "exchange",
        format!("{text}; events sent to the exchange are refused until a queue is bound to it"),
        "bind a queue before the first event",
    ))
}

/// Returns a warning if an exchange exists, and differs from the one that the relay would declare in its place.
pub(crate) fn declared_otherwise(
    session: &mut Session,
    exchange: &str,
    kind: Declare,
) -> Result<Option<Finding>> {
    let Some(difference) = session.exchange_difference(exchange, kind)? else { return Ok(None) };
    let kind = kind.name();
    Ok(Some(Finding::warning(
        "exchange",
        format!(
            "exchange {exchange:?} differs from the one that its route declares: {difference}; if it is ever \
             missing, as a non-durable one is after a restart of the broker, the relay may declare it first; \
             consumers then cannot declare theirs, and miss events"
        ),
        format!(
            "remove declare from the route, or let all clients declare a durable {kind} exchange without \
             auto-delete or arguments; a policy can set an alternate exchange"
        ),
    )))
}

fn there(lookup: &LookupResult) -> There {
    match lookup {
        LookupResult::Found => There::Yes,
        LookupResult::Hidden => There::NotKnown,
        LookupResult::Unusable(..) | LookupResult::NotDeclared(_) => There::No,
    }
}

fn hidden(item: &'static str, kind: &str, name: &str) -> Finding {
    Finding::warning(
        item,
        format!(
            "it is not known whether {kind} {name:?} exists: the broker's user has no permission to check \
             that (403)"
        ),
        Remedy::step(
            format!("look for the {kind} with:"),
            ShellCommand::new("rabbitmqctl").value(format!("list_{kind}s")),
        )
        .then(format!("or run check as a user with the configure permission on the {kind}")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_other_than_rabbitmq_gets_a_warning() {
        for (product, expected) in [("RabbitMQ", State::Ok), ("LavinMQ", State::Warning)] {
            let found = version(&BrokerInfo { product: product.into(), version: "4.1.0".into() });
            assert_eq!(found.state, expected, "{found:?}");
            assert!(found.text.contains("4.1.0"), "{found:?}");
        }
    }
}
