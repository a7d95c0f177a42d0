//! Judges the other relays of a table. If they have a different broker or different routes, an event's destination
//! depends on which relay claims it. This file does no I/O.
//!
//! One cluster may have several addresses, so the relays compare cluster names and virtual hosts. But a cluster that
//! was never given a name reports a node's name, such as `rabbit@host`. Two different names of that form may belong to
//! two brokers, or to two nodes of one cluster.
//!
//! Two brokers with the same cluster name and virtual host cannot be told apart.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::config::Settings;
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind};
use crate::outbox::inspect::{Likeness, Peer, Peers, RelayFacts, StandBy};
use crate::publisher::ConnectedNode;
use crate::route::{Route, RouteTable, Unroutable};
use crate::text;

// These are the items of the alerts, and the labels of the metric `outboxd_other_relays`.
pub(crate) const OTHER_BROKER: &str = "other_broker";
pub(crate) const OTHER_ROUTES: &str = "other_routes";
pub(crate) const STAND_BY: &str = "stand_by";

const ONE_BROKER: &str = "correct DATABASE_URL or AMQP_URL; to move to a new broker, first stop all relays of the \
    old one; if the cluster was renamed, restart them; to publish to two brokers, see docs/scaling.md";
const RENAMED: &str = "if the cluster was renamed, restart the relays; otherwise stop the relay that has the wrong \
    DATABASE_URL or AMQP_URL";
const GIVE_ROUTES: &str = "name the relay's configuration with --config; if the relay has its settings in code, \
    write them into such a file";
const ONE_CONFIGURATION: &str = "if you have just changed the routes, restart the other relays; otherwise put all \
    sources and routes into one configuration, or give each relay its own outbox with the setting table";

/// Returns whether the cluster was given a name, as opposed to reporting a default such as `rabbit@host`.
pub(crate) fn is_named(connected_to: &ConnectedNode) -> bool {
    !connected_to.cluster.is_empty() && !connected_to.cluster.contains('@')
}

/// Returns the text by which relays compare their routes. The last release compares it too, so a change of its form
/// causes a warning during each upgrade. Headers are left out, because they may name the relay's own host, or hold a
/// secret.
pub(crate) fn routes_fact(routing: &RouteTable) -> String {
    let describe = |route: &Route| {
        let Route { event_type, exchange, routing_key, body, .. } = route;
        let mut facts =
            vec![json!(event_type.to_string()), json!(exchange), json!(routing_key.as_str()), json!(body)];
        if route.unroutable == Unroutable::Accept {
            facts.push(json!("accept"));
        }
        Value::Array(facts)
    };
    let routes = routing.routes.iter().chain([&routing.fallback]).map(describe).collect();
    Value::Array(routes).to_string()
}

/// Returns the facts that a relay shows to the other relays. `relay` is the relay's random id, and `routes` comes from
/// [`routes_fact`].
pub(crate) fn facts(connected_to: &ConnectedNode, relay: &str, routes: Option<&str>) -> Vec<String> {
    let mut hosts: Vec<_> = connected_to.hosts.iter().map(ToString::to_string).collect();
    hosts.sort();
    // `localhost` means a different broker on each machine. The relay's id replaces it, so that two relays never seem
    // to share that host.
    let is_local = |name: &str| name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let hosts = match &connected_to.hosts[..] {
        [only] if is_local(&only.name) => relay.into(),
        _ => hosts.join(","),
    };

    let facts = RelayFacts {
        relay: relay.into(),
        vhost: connected_to.vhost.clone(),
        cluster: connected_to.cluster.clone(),
        is_cluster_named: is_named(connected_to),
        hosts,
        routes: routes.map(Into::into),
    };
    facts.into_list()
}

/// A working relay that keeps a newcomer from working, because the two may send an event to different places.
#[derive(Debug, Clone)]
pub(crate) struct Obstacle {
    /// This is true if the brokers certainly differ.
    pub(crate) is_certain: bool,
    /// This is true if the newcomer must not stand by, because it would take over with what is probably a wrong broker.
    pub(crate) refuses: bool,
    /// The clause that names the other relay, and says how it differs.
    pub(crate) text: String,
    pub(crate) remedy: Remedy,
    /// The longest poll interval among all such relays.
    pub(crate) interval: Duration,
}

impl Obstacle {
    /// Returns the error of a newcomer.
    pub(crate) fn error(&self) -> Error {
        let text = format!("{}, so a new relay with these settings sends no event", self.text);
        Error::new(Kind::Configuration, text).with_remedy(self.remedy.clone())
    }

    /// Returns the warning of a newcomer that waits.
    pub(crate) fn standing_by(&self) -> Finding {
        let text = format!(
            "this relay stands by until the other one is gone, even if that one cannot publish: {}",
            self.text
        );
        let remedy = self
            .remedy
            .clone()
            .then("if the other relay's machine is gone, end that session with pg_terminate_backend");
        Finding::warning(STAND_BY, text, remedy)
    }

    /// Returns the reason why a relay that works too splits the events.
    pub(crate) fn splitting(&self) -> String {
        format!("{}: {}", self.text, self.remedy)
    }
}

fn name_the_cluster() -> Remedy {
    let command = ShellCommand::new("rabbitmqctl set_cluster_name NAME");
    Remedy::step("if these are nodes of one cluster without a name, give it one with:", command)
        .then("then restart the relays; otherwise stop the relay that has the wrong DATABASE_URL or AMQP_URL")
}

/// The ways in which the brokers of two relays can differ, from the least serious one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    /// Two names at the same hosts may be those of one cluster, which an import of definitions has renamed.
    Name,
    /// Both the cluster names and the hosts differ, but a default name may belong to another node of the same cluster.
    PossiblyCluster,
    Cluster,
    Vhost,
}

fn difference(connected_to: &ConnectedNode, other: Likeness) -> Option<Difference> {
    if other.same_relay() {
        return None;
    }
    if !other.same_vhost() {
        return Some(Difference::Vhost);
    }
    if other.same_cluster() {
        return None;
    }
    let are_named = is_named(connected_to) && other.same_naming();
    if are_named && !other.same_hosts() {
        return Some(Difference::Cluster);
    }
    // A relay must not wait for stage 1, which has no routes, because nobody would send the events that stage 1
    // leaves. In a doubt, stage 1 yields instead.
    if !other.has_routes() {
        return None;
    }
    if other.same_hosts() { are_named.then_some(Difference::Name) } else { Some(Difference::PossiblyCluster) }
}

/// Returns every likeness with which a working relay keeps a newcomer from working.
pub(crate) fn obstacles(connected_to: &ConnectedNode) -> Vec<Likeness> {
    Likeness::all().filter(|other| difference(connected_to, *other).is_some()).collect()
}

/// Returns the working relay that keeps a newcomer from working. One that certainly has another broker comes first.
pub(crate) fn obstacle(connected_to: &ConnectedNode, peers: &Peers) -> Option<Obstacle> {
    let differing =
        || peers.working.iter().filter_map(|peer| Some((difference(connected_to, peer.likeness)?, peer)));
    let (difference, peer) = differing().max_by_key(|(difference, _)| *difference)?;
    let ConnectedNode { vhost, cluster, .. } = connected_to;
    let may_differ = format!("may publish to a cluster other than {cluster:?}");
    let (does, remedy) = match difference {
        Difference::Vhost => (format!("publishes to a virtual host other than {vhost:?}"), ONE_BROKER.into()),
        Difference::Cluster => (format!("publishes to a cluster other than {cluster:?}"), ONE_BROKER.into()),
        Difference::PossiblyCluster => (may_differ, name_the_cluster()),
        Difference::Name => (may_differ, RENAMED.into()),
    };
    Some(Obstacle {
        is_certain: difference >= Difference::Cluster,
        refuses: difference >= Difference::PossiblyCluster,
        remedy,
        text: format!("another relay on this table (database {}) {does}", peer.session),
        interval: differing().map(|(_, peer)| peer.interval).max()?,
    })
}

/// Returns whether nobody has given these routes, so that each event goes to the queue that is named after its type.
pub(crate) fn is_default(routing: &RouteTable) -> bool {
    routes_fact(routing) == routes_fact(&Settings::defaults().routing)
}

/// Returns the working relay that keeps a newcomer without routes from working.
pub(crate) fn relay_with_routes(peers: &Peers) -> Option<Obstacle> {
    let with_routes = || peers.working.iter().filter(|peer| peer.likeness.has_other_routes());
    let session = &with_routes().next()?.session;
    Some(Obstacle {
        is_certain: false,
        refuses: false,
        text: format!(
            "a working relay on this table (database {session}) has routes, and these settings have none"
        ),
        remedy: Remedy::from(GIVE_ROUTES).then("if you have removed all routes, stop that relay"),
        interval: with_routes().map(|peer| peer.interval).max()?,
    })
}

/// Returns a warning if a relay stands by.
pub(crate) fn stand_by(peers: &Peers) -> Option<Finding> {
    longest_stand_by(peers).map(|stand_by| about_stand_by(stand_by, "stands by"))
}

fn longest_stand_by(peers: &Peers) -> Option<&StandBy> {
    peers.standing_by.iter().max_by_key(|stand_by| stand_by.waited)
}

fn about_stand_by(stand_by: &StandBy, does: &str) -> Finding {
    let text = format!(
        "a relay on this table (database {}) {does}, because it may have another broker than the working relay, or \
         lacks its routes; it takes over if that relay stops",
        stand_by.session
    );
    Finding::warning(STAND_BY, text, "the log of the relay that stands by has the remedy")
}

/// Returns a warning if another relay has different routes. It is no error, because each rollout of a route causes it
/// for a short time. A relay that does not show its routes is not judged.
pub(crate) fn other_routes(peers: &Peers) -> Option<Finding> {
    let session = &peers.working.iter().find(|peer| peer.same_routes == Some(false))?.session;
    let text = format!(
        "a running relay on this table (database {session}) has different routes than this configuration, and each \
         relay applies its own routes to any event of the table"
    );
    Some(Finding::warning(OTHER_ROUTES, text, ONE_CONFIGURATION))
}

/// Says that a command's routes are not those of a running relay.
pub(crate) struct OtherRoutes {
    pub(crate) warning: Finding,
    /// This is true if the command has only the default route, which no running relay has. That route then says nothing
    /// about any event. Routes that the command was given may be meant for the next relay, and are worth a look.
    pub(crate) are_unknown: bool,
}

impl OtherRoutes {
    /// Returns the facts with which a command finds the `peers` for [`OtherRoutes::of`]. They need no broker.
    pub(crate) fn facts(routing: &RouteTable) -> Vec<String> {
        RelayFacts { routes: Some(routes_fact(routing)), ..RelayFacts::default() }.into_list()
    }

    pub(crate) fn of(routing: &RouteTable, peers: &Peers) -> Option<Self> {
        let warning = Finding { item: "routes", ..other_routes(peers)? };
        if !is_default(routing) || peers.working.iter().any(|peer| peer.same_routes == Some(true)) {
            let of_relay = "to look into an incident, name that relay's configuration with --config";
            let remedy = Remedy::from(of_relay).then(ONE_CONFIGURATION);
            return Some(Self { warning: warning.with_remedy(remedy), are_unknown: false });
        }

        let text = "a running relay has different routes than this command, which was given none, so the events' \
            destinations are not known; other settings, such as min_age, may differ too";
        Some(Self { warning: Finding::warning("routes", text, GIVE_ROUTES), are_unknown: true })
    }

    /// Returns the finding of `check` for unknown routes. It is an error if the default route leads nowhere for a
    /// waiting event, because a deployment that has lost its configuration looks the same.
    pub(super) fn for_check(self, is_default_unusable: bool) -> Finding {
        let Self { warning, .. } = self;
        if !is_default_unusable {
            return warning;
        }
        let text =
            format!("{}; a relay without those routes could not send the events that wait", warning.text);
        let remedy = warning.steps.clone().then("if you have removed all routes, stop that relay first");
        Finding { text, ..warning }.with_remedy(remedy).fatal_if(true)
    }
}

/// Returns the urgent problems of a table's relays. `connected_to` is `None` if the broker cannot be reached. A
/// stand-by and different routes are part of a rollout, so they count only after `late_after`.
pub(crate) fn alerts(
    connected_to: Option<&ConnectedNode>,
    peers: &Peers,
    late_after: Duration,
) -> Vec<Finding> {
    let mut alerts = Vec::new();
    if let Some(obstacle) = connected_to.and_then(|node| obstacle(node, peers)) {
        alerts.push(Finding::of(OTHER_BROKER, &obstacle.error()));
    }
    if let Some(stand_by) = longest_stand_by(peers).filter(|stand_by| stand_by.waited > late_after) {
        let does = format!("has stood by for {}", text::age(stand_by.waited));
        alerts.push(about_stand_by(stand_by, &does));
    }
    alerts.extend(lasting_routes(&peers.working, late_after));
    alerts
}

fn lasting_routes(working: &[Peer], late_after: Duration) -> Option<Finding> {
    let lasting = || working.iter().filter(|peer| peer.routes.is_some() && peer.worked > late_after);
    let one = lasting().next()?;
    let other = lasting().find(|peer| peer.routes != one.routes)?;
    let text = format!(
        "two relays on this table (database {}, and {}) have had different routes for over {}, and each relay \
         applies its own routes to any event of the table",
        one.session,
        other.session,
        text::age(late_after)
    );
    Some(Finding::warning(OTHER_ROUTES, text, ONE_CONFIGURATION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routes_are_shown_in_the_form_that_other_versions_expect() {
        let mut routing = Settings::defaults().routing;
        let (exchange, body) = ("orders".into(), Some("[{payload}]".into()));
        let headers = [("token".into(), "secret".into())].into_iter().collect();
        routing.routes.push(Route { exchange, body, headers, ..Route::default() });
        assert_eq!(
            routes_fact(&routing),
            r#"[["*","orders","","[{payload}]"],["*","","{event_type}",null]]"#
        );
    }

    #[test]
    fn another_relay_is_reported_only_if_it_may_use_a_different_broker() {
        use Difference::{Cluster, Name, PossiblyCluster, Vhost};
        for (ours, theirs, expected) in [
            (("a/v", "shop"), ("b/v", "shop"), None),
            (("a/v", "shop"), ("a/w", "shop"), Some(Vhost)),
            (("a", "shop"), ("b", "test"), Some(Cluster)),
            (("localhost", "shop"), ("localhost", "test"), Some(Cluster)),
            (("a", "shop"), ("a", "test"), Some(Name)),
            (("a", "rabbit@a"), ("proxy", "rabbit@a"), None),
            (("a,b", "rabbit@a"), ("b,a", "rabbit@b"), None),
            (("balancer", "shop"), ("balancer", "rabbit@b"), None),
            (("a", "rabbit@a"), ("b", "rabbit@b"), Some(PossiblyCluster)),
            (("a", "shop"), ("b", "rabbit@b"), Some(PossiblyCluster)),
            (("localhost", "rabbit@a"), ("localhost", "rabbit@b"), Some(PossiblyCluster)),
        ] {
            let [ours, theirs] =
                [ours, theirs].map(|(url, cluster)| ConnectedNode::of(&format!("amqp://{url}"), cluster));
            let found = |relay| verdict(&ours, &facts(&theirs, relay, Some("routes")));
            assert_eq!((found("they"), found("we")), (expected, None), "{ours:?} {theirs:?}");
            let of_stage_1 = verdict(&ours, &facts(&theirs, "they", None));
            assert_eq!(of_stage_1, expected.filter(|found| *found >= Cluster), "{ours:?} {theirs:?}");
        }
    }

    /// Returns how the broker of the relay with the facts `theirs` differs, if that relay is an obstacle.
    fn verdict(ours: &ConnectedNode, theirs: &[String]) -> Option<Difference> {
        let same = facts(ours, "we", Some("routes")).into_iter().zip(theirs).map(|(a, b)| a == *b);
        let likeness = Likeness(same.enumerate().map(|(bit, same)| i32::from(same) << bit).sum());
        let peers = Peers { working: vec![Peer { likeness, ..peer(None, 0) }], ..Peers::default() };
        let found = difference(ours, likeness);
        assert_eq!(obstacles(ours).contains(&likeness), found.is_some());
        let refuses = obstacle(ours, &peers).map(|obstacle| obstacle.refuses);
        assert_eq!(refuses, found.map(|found| found != Difference::Name));
        found
    }

    fn peer(routes: Option<i64>, worked_s: u64) -> Peer {
        let worked = Duration::from_secs(worked_s);
        Peer {
            session: String::new(),
            likeness: Likeness(0),
            same_routes: None,
            routes,
            interval: Duration::ZERO,
            worked,
        }
    }

    #[test]
    fn different_routes_raise_an_alert_once_both_relays_have_worked_for_the_time() {
        for (relays, expected) in [
            (&[(Some(1), 61), (Some(2), 61)][..], true),
            (&[(Some(1), 61), (Some(2), 60)], false),
            (&[(Some(1), 61), (Some(1), 61)], false),
            (&[(Some(1), 61), (None, 61)], false),
            (&[(Some(2), 5), (Some(1), 61), (Some(2), 61)], true),
        ] {
            let working = Vec::from_iter(relays.iter().map(|&(routes, worked_s)| peer(routes, worked_s)));
            assert_eq!(lasting_routes(&working, Duration::from_secs(60)).is_some(), expected, "{relays:?}");
        }
    }
}
