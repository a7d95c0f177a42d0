//! The broker as the simulations have it: what it makes of messages, connections on it with the real desk and the real
//! ledgers, and a session for the relay.

pub(crate) mod broker;
pub(crate) mod connection;
pub(crate) mod session;

impl super::ConnectedNode {
    /// On the first host of this URL.
    pub(crate) fn of(url: &str, cluster: &str) -> Self {
        let super::BrokerAddress { hosts, vhost, .. } = super::BrokerAddress::parse(url).unwrap();
        Self { node: hosts[0].clone().into(), hosts, cluster: cluster.into(), vhost }
    }
}
