//! Opens and closes a connection to the broker. Name resolution, TCP, TLS, the login and the opening of channels all
//! share one deadline, `open_timeout`. The order in which nodes are tried is decided in `nodes.rs`.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use rayon::ThreadPoolBuilder;

use crate::config::Settings;
use crate::error::{Error, Result, Server};

use super::amiquip::convert::opening_failed;
use super::amiquip::handshake::Handshake;
use super::dispatcher::Dispatcher;
use super::nacks::Nacks;
use super::nodes::{Node, NodeOrder, Nodes, TimeShare, no_thread};
use super::preflight::ExchangeCache;
use super::window::Window;
use super::worker::{WorkerRole, WorkerShared, WorkerUpdate};
use super::{BrokerInfo, Session, State, TokenExpiry};
use crate::config::url::broker::{BrokerAddress, Host};

/// The node, cluster and virtual host that a connection goes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectedNode {
    pub(crate) node: Node,
    /// All hosts in the broker URL, including the connected one.
    pub(crate) hosts: Vec<Host>,
    /// The cluster name that the node reports, or an empty string if it reports none.
    pub(crate) cluster: String,
    pub(crate) vhost: String,
}

impl ConnectedNode {
    /// Returns the node's host and port if the URL leads to several nodes. Returns `None` if there is only one node,
    /// because naming it would add nothing.
    pub(crate) fn choice(&self) -> Option<String> {
        (self.hosts.len() > 1 || self.node.has_siblings).then(|| self.node.to_string())
    }
}

/// The result of trying to connect to every node that the URL leads to.
pub(crate) struct NodeSurvey {
    /// An open connection to the first node that accepted one.
    pub(crate) session: Session,
    pub(crate) usable: Vec<ConnectedNode>,
    pub(crate) failed: Vec<(Node, Error)>,
}

/// A connection to the first node that works. [`Session::survey`] needs the other fields to test the remaining nodes.
struct FirstConnection {
    session: Session,
    nodes: Nodes,
    handshake: Handshake,
}

impl Session {
    /// Opens a connection to one of the broker's nodes, with a channel for each worker. Takes at most `open_timeout`,
    /// including name resolution.
    ///
    /// # Errors
    /// Fails if no node accepts the connection. The error names the broker and each node's reason, but never the URL.
    pub(crate) fn with(config: &Settings) -> Result<Self> {
        Self::open_in(config, NodeOrder::Random)
    }

    pub(crate) fn open_in(config: &Settings, order: NodeOrder) -> Result<Self> {
        // An error such as an untrusted certificate has a kind that names no server.
        let first = Self::open_first(config, order).map_err(|error| error.of_server(Server::Broker))?;
        Ok(first.session)
    }

    /// Opens a connection as [`Session::with`] does, and also tests whether each of the other nodes accepts one.
    pub(crate) fn survey(config: &Settings) -> Result<NodeSurvey> {
        let FirstConnection { session, mut nodes, handshake } = Self::open_first(config, NodeOrder::Random)?;
        let test_node = |node: &Node, socket, share: TimeShare| {
            let other = Self::open_on(config, &handshake, node, socket, share)?;
            let connected_to = other.connected_to.clone();
            other.close(share.left());
            Ok(connected_to)
        };
        let usable = [session.connected_to.clone()]
            .into_iter()
            .chain(std::iter::from_fn(|| nodes.next(test_node)))
            .collect();
        Ok(NodeSurvey { session, usable, failed: nodes.failures() })
    }

    fn open_first(config: &Settings, order: NodeOrder) -> Result<FirstConnection> {
        let began = Instant::now();
        let login = config.amqp_url.login(Server::Broker, config.open_timeout)?;
        let mut address = BrokerAddress::parse(&login.url).map_err(|reason| login.invalid(&reason))?;
        address.password = login.password.clone().unwrap_or(address.password);

        let mut nodes = Nodes::new(&address.hosts, login.names().url, order, began, config.open_timeout);
        let handshake = Handshake::new(address, login.names())?;
        match nodes.next(|node, socket, share| Self::open_on(config, &handshake, node, socket, share)) {
            Some(mut session) => {
                session.token_expiry = login.expires.map(|expires| TokenExpiry::new(Instant::now(), expires));
                Ok(FirstConnection { session, nodes, handshake })
            }
            None => Err(login.explain(nodes.error(&handshake.address))),
        }
    }

    /// Logs in to `node` over a connected socket, and starts the channel workers.
    fn open_on(
        config: &Settings,
        handshake: &Handshake,
        node: &Node,
        socket: TcpStream,
        mut share: TimeShare,
    ) -> Result<Self> {
        let client = handshake.run(&node.host, socket, &mut share)?;
        let address = &handshake.address;
        let cluster = client.property("cluster_name").unwrap_or_default();
        let connected_to = ConnectedNode {
            node: node.clone(),
            hosts: address.hosts.clone(),
            cluster,
            vhost: address.vhost.clone(),
        };

        // The pool has a thread for each ordinary worker, and one more for the worker that resends possibly faulty
        // messages on a separate channel.
        let pool = ThreadPoolBuilder::new()
            .num_threads(config.workers + 1)
            // Linux keeps only 15 bytes of a thread's name, so no separator comes before the number.
            .thread_name(|n| format!("outboxd-worker{n}"))
            .panic_handler(|_| {})
            .build()
            .map_err(no_thread)?;
        let (job_sender, job_receiver) = unbounded();
        let (update_sender, updates) = unbounded();
        let mut session = Self {
            config: config.clone(),
            connected_to,
            token_expiry: None,
            state: State::Open,
            client,
            exchanges: ExchangeCache::default(),
            dispatcher: Dispatcher::new(),
            pool,
            running_workers: 0,
            last_worker: 0,
            last_test_message: 0,
            nacks: Nacks::default(),
            window: Window::new(config),
            shared: Arc::new(WorkerShared::new(update_sender, config.window)),
            job_sender: Some(job_sender),
            job_receiver,
            suspect_queue: None,
            updates,
            last_update: Instant::now(),
            confirm_times: Vec::new(),
        };

        for _ in 0..config.workers {
            let job_queue = session.job_receiver.clone();
            if let Err(error) = session.start_worker(WorkerRole::Ordinary, job_queue, share.left()) {
                if share.left().is_zero() {
                    return Err(share.timed_out("a channel to open"));
                }
                return Err(opening_failed(address, &handshake.names, &session.client.root_cause(error)));
            }
        }
        Ok(session)
    }

    /// Returns the product name and version that the broker reported at login.
    pub(crate) fn broker(&self) -> BrokerInfo {
        let text = |name| self.client.property(name).unwrap_or_else(|| "unknown".into());
        BrokerInfo { product: text("product"), version: text("version") }
    }

    /// Returns the connected node as `host:port`, or `None` if the URL leads to only one node.
    pub(crate) fn node(&self) -> Option<String> {
        self.connected_to.choice()
    }

    /// Closes the connection gracefully. If that takes longer than `limit`, the connection is reset instead.
    pub(crate) fn close(mut self, limit: Duration) {
        // If confirms are pending, the job queue is closed, so that the workers exit once they have their confirms.
        // Otherwise the workers are not stopped: closing the connection closes their idle channels too, which saves a
        // round trip.
        if self.dispatcher.has_outstanding() || self.dispatcher.awaits_late() {
            self.job_sender = None;
        }

        let deadline = Instant::now() + limit / 2;
        while self.job_sender.is_none() && self.running_workers > 0 && self.state == State::Open {
            match self.updates.recv_deadline(deadline) {
                Ok(WorkerUpdate::Exited(_)) => self.running_workers -= 1,
                Ok(WorkerUpdate::Answered(..) | WorkerUpdate::Skipped(..)) => {}
                Err(_) => return, // Dropping the session resets the connection.
            }
        }
        self.client.close(limit / 2);
    }
}
