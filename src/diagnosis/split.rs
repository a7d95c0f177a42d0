//! Whether another relay on the table publishes to another broker, so that each broker gets a part of the events. Pure.
//!
//! Addresses may differ for one cluster, so its name and the virtual host are compared. But a cluster that was given no
//! name answers with that of the node, `rabbit@host`. Two such names may be two brokers, or two nodes of one.

use std::net::IpAddr;

use crate::error::finding::Finding;
use crate::publisher::ConnectedNode;

/// Whether someone has named the cluster.
pub(crate) fn is_named(connected_to: &ConnectedNode) -> bool {
    !connected_to.cluster.is_empty() && !connected_to.cluster.contains('@')
}

/// What a relay with this random id shows to others. Other versions read it too, so the places stay.
pub(crate) fn facts(connected_to: &ConnectedNode, relay: &str) -> Vec<String> {
    let mut hosts: Vec<_> = connected_to.hosts.iter().map(ToString::to_string).collect();
    hosts.sort();
    // On another machine this is another broker.
    let is_local = |name: &str| name == "localhost" || name.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let hosts = if matches!(&connected_to.hosts[..], [only] if is_local(&only.name)) {
        relay.into()
    } else {
        hosts.join(",")
    };
    vec![
        relay.into(),
        connected_to.vhost.clone(),
        connected_to.cluster.clone(),
        is_named(connected_to).to_string(),
        hosts,
    ]
}

/// The worst difference: an error if it is certain. Each peer comes with which of the [`facts`] it shares.
pub(crate) fn find(connected_to: &ConnectedNode, peers: &[(String, Vec<bool>)]) -> Option<Finding> {
    let judge = |(who, same): &(String, Vec<bool>)| {
        let [same_relay, same_vhost, same_cluster, same_naming, same_hosts] = same[..] else { return None };
        let (is_certain, what, ours) = if same_relay {
            return None;
        } else if !same_vhost {
            (true, "virtual host", &connected_to.vhost)
        } else {
            let are_named = is_named(connected_to) && same_naming;
            if same_cluster || (same_hosts && !are_named) {
                return None;
            }
            (are_named, "cluster", &connected_to.cluster)
        };
        let (publishes, gets) = if is_certain { ("publishes", "gets") } else { ("may publish", "would get") };
        let text = format!(
            "another relay on this table (database {who}) {publishes} to a {what} other than {ours:?}, so each {gets} \
             only a part of the events"
        );
        Some(
            Finding::warning("relays", text, if is_certain { ONE_BROKER } else { NAME_IT })
                .fatal_if(is_certain),
        )
    };
    peers.iter().filter_map(judge).max_by_key(Finding::is_error)
}

const ONE_BROKER: &str =
    "connect all relays of a table to the same broker; to reach two, see docs/clusters.md";
const NAME_IT: &str = "connect all relays of a table to the same broker; if these are nodes of one cluster, name it with \
    rabbitmqctl set_cluster_name NAME and restart the relays";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_be_another_broker_is_reported() {
        for (ours, theirs, expected) in [
            (("a/v", "shop"), ("b/v", "shop"), None),
            (("a/v", "shop"), ("a/w", "shop"), Some(true)),
            (("a", "shop"), ("a", "test"), Some(true)),
            (("a", "rabbit@a"), ("proxy", "rabbit@a"), None),
            (("a,b", "rabbit@a"), ("b,a", "rabbit@b"), None),
            (("balancer", "shop"), ("balancer", "rabbit@b"), None),
            (("a", "rabbit@a"), ("b", "rabbit@b"), Some(false)),
            (("a", "shop"), ("b", "rabbit@b"), Some(false)),
            (("localhost", "rabbit@a"), ("localhost", "rabbit@b"), Some(false)),
        ] {
            let [ours, theirs] =
                [ours, theirs].map(|(url, cluster)| ConnectedNode::of(&format!("amqp://{url}"), cluster));
            let found = |relay| {
                let same = facts(&ours, "we").into_iter().zip(facts(&theirs, relay)).map(|(a, b)| a == b);
                find(&ours, &[(String::new(), same.collect())]).map(|it| it.is_error())
            };
            assert_eq!((found("they"), found("we")), (expected, None), "{ours:?} {theirs:?}");
        }
    }
}
