//! Models of the broker's side for the simulations: a broker in memory, connections to it that use the real
//! dispatcher and the real ledgers, and a session that the relay can use in place of a real one.
//! `peer` and `scripted` test the real session instead, on a socket.

pub(crate) mod broker;
pub(crate) mod connection;
pub(crate) mod peer;
mod scripted;
pub(crate) mod session;
mod stored_texts;

impl super::ConnectedNode {
    /// Describes a connection to the first host of `url`, for tests that have no real broker.
    pub(crate) fn of(url: &str, cluster: &str) -> Self {
        let super::BrokerAddress { hosts, vhost, .. } = super::BrokerAddress::parse(url).unwrap();
        Self { node: hosts[0].clone().into(), hosts, cluster: cluster.into(), vhost }
    }
}
