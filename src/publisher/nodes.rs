//! Chooses the cluster node to connect to. Every address of every host in the URL counts as a node. The login itself
//! is done by the caller.
//!
//! Nodes are tried one after the other in random order, which spreads relays over the cluster. Each node gets an
//! equal share of the remaining time, so that a silent node leaves time for the others.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use crate::error::{Error, Kind, Result, Server};

use super::amiquip::client::spawn_with_result;
use super::amiquip::socket;
use crate::config::url::broker::{BrokerAddress, Host};

/// One address of a host in the broker URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(super) host: Host,
    /// The node's socket address, or `None` until the host name is resolved.
    address: Option<SocketAddr>,
    /// True if the host name resolves to other addresses as well.
    pub(super) has_siblings: bool,
}

impl From<Host> for Node {
    fn from(host: Host) -> Self {
        Self { host, address: None, has_siblings: false }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address.filter(|_| self.has_siblings) {
            Some(address) => write!(f, "{} ({})", self.host, address.ip()),
            None => self.host.fmt(f),
        }
    }
}

/// The order in which to try the nodes, based on how the previous connection fared.
#[derive(Debug, Clone, Default)]
pub(crate) enum NodeOrder {
    #[default]
    Random,
    /// Tries this node first, because it is known to work.
    First(Node),
    /// Tries this node last, because the connection to it was lost. The node may hang, or accept connections and
    /// confirm nothing.
    Last(Node),
}

/// The part of `open_timeout` that the attempt to connect to one node may use.
#[derive(Clone, Copy)]
pub(super) struct TimeShare {
    /// The deadline for this node.
    pub(super) until: Instant,
    /// The deadline for all nodes together.
    pub(super) deadline: Instant,
    open_timeout: Duration,
    pub(super) is_only_node: bool,
}

impl TimeShare {
    pub(super) fn left(self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    pub(super) fn timed_out(self, phase: &str) -> Error {
        let part = if self.is_only_node { "" } else { "this node's share of " };
        unavailable(format!("waited longer than {part}open_timeout {:?} for {phase}", self.open_timeout))
    }
}

/// Builds the error for a node that is unavailable. `what` must continue the sentence "connecting to broker X ...".
pub(super) fn unavailable(what: String) -> Error {
    Error::new(Kind::Unavailable(Server::Broker), what)
}

pub(super) fn no_thread(error: impl fmt::Display) -> Error {
    Error::new(Kind::Internal, format!("failed: no thread could be started: {error}"))
}

/// The state of one attempt to connect to the cluster: which nodes are still to be tried, and which have failed. Each
/// node is tried at most once.
pub(super) struct Nodes {
    untried: VecDeque<Node>,
    order: NodeOrder,
    deadline: Instant,
    open_timeout: Duration,
    /// The nodes that accepted a TCP connection.
    reached: Vec<Node>,
    failed: Vec<(Node, Error)>,
    /// The remedy for a node that cannot be reached.
    remedy: String,
}

impl Nodes {
    pub(super) fn new(
        hosts: &[Host],
        url_name: String,
        order: NodeOrder,
        began: Instant,
        open_timeout: Duration,
    ) -> Self {
        let mut hosts = hosts.to_vec();
        let random = RandomState::new();
        let is_first = |host: &Host| matches!(&order, NodeOrder::First(first) if first.host == *host);
        hosts.sort_by_key(|host| (!is_first(host), random.hash_one(host)));

        let untried = hosts.into_iter().map(Node::from).collect();
        let deadline = began + open_timeout;
        let remedy = format!("is it running? check host and port in {url_name}");
        Self { untried, order, deadline, open_timeout, reached: Vec::new(), failed: Vec::new(), remedy }
    }

    /// Tries the remaining nodes in order, and returns the result of the first on which `open` succeeds.
    pub(super) fn next<T>(&mut self, open: impl Fn(&Node, TcpStream, TimeShare) -> Result<T>) -> Option<T> {
        while let Some(node) = self.untried.pop_front() {
            let share = self.share();
            let result = match node.address {
                None => resolve(&node.host, share, &self.remedy)
                    .map(|found| self.add(&node.host, found))
                    .map(|()| None),
                Some(address) => reach(address, share, &self.remedy).and_then(|socket| {
                    self.reached.push(node.clone());
                    open(&node, socket, share).map(Some)
                }),
            };
            match result {
                Ok(None) => {}
                Ok(opened) => return opened,
                Err(error) => {
                    // After a failed login no other node is tried: all nodes have the same users, and repeated
                    // attempts can lock an account.
                    if matches!(error.kind(), Kind::Denied(_)) {
                        self.untried.clear();
                    }
                    self.failed.push((node, error));
                }
            }
        }
        None
    }

    fn share(&self) -> TimeShare {
        let now = Instant::now();
        let count = u32::try_from(self.untried.len() + 1).unwrap_or(u32::MAX);
        let until = now + self.deadline.saturating_duration_since(now) / count;
        let is_only_node = count == 1 && self.failed.is_empty() && self.reached.is_empty();
        TimeShare { until, deadline: self.deadline, open_timeout: self.open_timeout, is_only_node }
    }

    /// Queues the resolved addresses of a host. Addresses of the family (IPv4 or IPv6) that the resolver prefers come
    /// first.
    fn add(&mut self, host: &Host, mut addresses: Vec<SocketAddr>) {
        let random = RandomState::new();
        let prefers_ipv4 = addresses.first().map(SocketAddr::is_ipv4);
        let is_first =
            |at: &SocketAddr| matches!(&self.order, NodeOrder::First(first) if first.address == Some(*at));
        addresses.sort_by_key(|address| {
            let is_other_family = Some(address.is_ipv4()) != prefers_ipv4;
            (!is_first(address), is_other_family, random.hash_one(address))
        });
        addresses.dedup();

        for address in addresses.iter().rev() {
            let node =
                Node { host: host.clone(), address: Some(*address), has_siblings: addresses.len() > 1 };
            match &self.order {
                NodeOrder::Last(lost) if lost.address == node.address => self.untried.push_back(node),
                // The previous connection went to another address of this host, and was lost. Both addresses may lead
                // to the same machine, so other hosts are tried first.
                NodeOrder::Last(lost) if lost.host == *host => {
                    let index = self.untried.iter().take_while(|other| other.host != *host).count();
                    self.untried.insert(index, node);
                }
                _ => self.untried.push_front(node),
            }
        }
    }

    /// Returns the nodes that failed, sorted so that the same outage always gives the same error text. A host need
    /// not listen on both IPv4 and IPv6, so if it was reached on one family, its failures on the other are left out.
    pub(super) fn failures(mut self) -> Vec<(Node, Error)> {
        let family = |node: &Node| node.address.map(|address| address.is_ipv4());
        self.failed.retain(|(node, _)| {
            let families: Vec<_> =
                self.reached.iter().filter(|reached| reached.host == node.host).map(family).collect();
            families.is_empty() || families.contains(&family(node))
        });
        self.failed.sort_by_key(|(node, _)| node.to_string());
        self.failed
    }

    /// Combines the failures of all nodes into one error. If a node denied the login, only that failure is reported.
    /// Otherwise the error counts as transient (worth a retry) if any node's error does.
    pub(super) fn error(self, broker: &BrokerAddress) -> Error {
        let mut failures = self.failures();
        let is_denied = |(_, error): &(Node, Error)| matches!(error.kind(), Kind::Denied(_));
        if failures.iter().any(is_denied) {
            failures.retain(is_denied);
        }

        let what = match failures.as_slice() {
            [(_, only)] => only.what().into(),
            all => {
                let each: Vec<_> =
                    all.iter().map(|(node, error)| format!("{node} {}", error.what())).collect();
                format!("failed: {}", each.join("; "))
            }
        };

        let decisive = failures.iter().map(|(_, error)| error).min_by_key(|error| !error.is_transient());
        let kind = decisive.map_or(Kind::Internal, Error::kind);
        let error = Error::new(kind, format!("connecting to broker {broker} {what}"));
        error.with_remedy(decisive.map(Error::steps).cloned().unwrap_or_default())
    }
}

/// Resolves a host name. The system's resolver cannot be interrupted, so it runs on a thread of its own, which is
/// left behind if the deadline passes.
fn resolve(host: &Host, share: TimeShare, remedy: &str) -> Result<Vec<SocketAddr>> {
    if let Ok(address) = host.name.parse() {
        return Ok(vec![SocketAddr::new(address, host.port)]);
    }
    let name = (host.name.clone(), host.port);
    let look_up = move || name.to_socket_addrs().map(Vec::from_iter);
    let resolved = spawn_with_result("outboxd-broker-open", look_up).map_err(no_thread)?;
    let why = match resolved.recv_deadline(share.until) {
        Ok(Ok(addresses)) if !addresses.is_empty() => return Ok(addresses),
        Ok(Ok(_)) => "its name resolves to no address".into(),
        Ok(Err(error)) => format!("its name does not resolve: {error}"),
        Err(_) => return Err(share.timed_out("the host name to resolve")),
    };
    Err(unavailable(format!("failed: {why}")).with_remedy(remedy))
}

fn reach(address: SocketAddr, share: TimeShare, remedy: &str) -> Result<TcpStream> {
    // With several nodes, the combined error already names each node, so the address is not repeated here.
    let at = if share.is_only_node { format!("{address}: ") } else { String::new() };
    socket::connect(address, share.left()).map_err(|error| match share.left().is_zero() {
        true => share.timed_out("a TCP connection"),
        false => unavailable(format!("failed: {at}{error}")).with_remedy(remedy),
    })
}
