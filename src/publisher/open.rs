//! Opening and closing a session. Name resolution, TCP, TLS, login and channels share one deadline.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use rayon::ThreadPoolBuilder;

use crate::config::Broker;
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

/// Where a session is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectedNode {
    pub(crate) node: Node,
    /// All that the URL names.
    pub(crate) hosts: Vec<Host>,
    /// As the node tells it; empty if it does not.
    pub(crate) cluster: String,
    pub(crate) vhost: String,
}

impl ConnectedNode {
    /// The node, if there are several.
    pub(crate) fn choice(&self) -> Option<String> {
        (self.hosts.len() > 1 || self.node.has_siblings).then(|| self.node.to_string())
    }
}

/// What all nodes have answered.
pub(crate) struct NodeSurvey {
    /// On the first node that gave one.
    pub(crate) session: Session,
    pub(crate) usable: Vec<ConnectedNode>,
    pub(crate) failed: Vec<(Node, Error)>,
}

impl Session {
    /// Opens a connection to one of the nodes, and its channels, within `open_timeout`, name resolution included.
    ///
    /// # Errors
    /// Names the broker and each node's reason; never the URL.
    pub fn open(config: &Broker) -> Result<Self> {
        Self::with(&config.over(Settings::defaults()))
    }

    pub(crate) fn with(config: &Settings) -> Result<Self> {
        Self::open_in(config, NodeOrder::Random)
    }

    pub(crate) fn open_in(config: &Settings, order: NodeOrder) -> Result<Self> {
        Ok(Self::open_first(config, order)?.0)
    }

    /// Like [`Session::open`], and tries the other nodes too.
    pub(crate) fn survey(config: &Settings) -> Result<NodeSurvey> {
        let (session, mut nodes, handshake) = Self::open_first(config, NodeOrder::Random)?;
        let look = |node: &Node, socket, share: TimeShare| {
            let other = Self::open_on(config, &handshake, node, socket, share)?;
            let site = other.site.clone();
            other.close(share.left());
            Ok(site)
        };
        let usable =
            [session.site.clone()].into_iter().chain(std::iter::from_fn(|| nodes.next(look))).collect();
        Ok(NodeSurvey { session, usable, failed: nodes.failures() })
    }

    /// Opens a session, and returns it with the nodes that are left.
    fn open_first(config: &Settings, order: NodeOrder) -> Result<(Self, Nodes, Handshake)> {
        let began = Instant::now();
        let login = config.amqp_url.login(Server::Broker, config.open_timeout)?;
        let mut address = BrokerAddress::parse(&login.url).map_err(|reason| login.invalid(&reason))?;
        address.password = login.password.clone().unwrap_or(address.password);
        let mut nodes = Nodes::new(&address.hosts, order, began, config.open_timeout);
        let handshake = Handshake::new(address)?;
        match nodes.next(|node, socket, share| Self::open_on(config, &handshake, node, socket, share)) {
            Some(mut session) => {
                session.token_expiry = login.expires.map(|expires| TokenExpiry::new(Instant::now(), expires));
                Ok((session, nodes, handshake))
            }
            None => Err(login.explain(nodes.error(&handshake.address))),
        }
    }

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
        let site = ConnectedNode {
            node: node.clone(),
            hosts: address.hosts.clone(),
            cluster,
            vhost: address.vhost.clone(),
        };
        // One more than the workers: suspects are tried on a lane of their own.
        let pool = ThreadPoolBuilder::new()
            .num_threads(config.workers + 1)
            .thread_name(|n| format!("outboxd-lane-{n}"))
            .panic_handler(|_| {})
            .build()
            .map_err(no_thread)?;
        let (job_sender, job_receiver) = unbounded();
        let (sender, updates) = unbounded();
        let mut session = Self {
            config: config.clone(),
            site,
            token_expiry: None,
            state: State::Open,
            client,
            exchanges: ExchangeCache::default(),
            dispatcher: Dispatcher::new(),
            pool,
            running_workers: 0,
            last_worker: 0,
            nacks: Nacks::default(),
            window: Window::new(config),
            shared: Arc::new(WorkerShared::new(sender, config.window)),
            job_sender: Some(job_sender),
            job_receiver,
            suspect_queue: None,
            updates,
            last_update: Instant::now(),
            answers: Vec::new(),
        };
        for _ in 0..config.workers {
            if let Err(error) =
                session.start_worker(WorkerRole::Ordinary, session.job_receiver.clone(), share.left())
            {
                if share.left().is_zero() {
                    return Err(share.timed_out("a channel"));
                }
                return Err(opening_failed(address, &session.client.root_cause(error)));
            }
        }
        Ok(session)
    }

    /// What the broker says of itself.
    pub fn broker(&self) -> BrokerInfo {
        let text = |name| self.client.property(name).unwrap_or_else(|| "unknown".into());
        BrokerInfo { product: text("product"), version: text("version") }
    }

    /// The node that it is on, as `host:port`, if the URL leads to several.
    pub fn node(&self) -> Option<String> {
        self.site.choice()
    }

    /// Ends the connection in order, in at most `limit`; by force after that.
    pub fn close(mut self, limit: Duration) {
        // Idle channels end with the connection, which saves a round trip.
        if self.dispatcher.has_outstanding() || self.dispatcher.awaits_late() {
            self.job_sender = None;
        }
        let deadline = Instant::now() + limit / 2;
        while self.job_sender.is_none() && self.running_workers > 0 && self.state == State::Open {
            match self.updates.recv_deadline(deadline) {
                Ok(WorkerUpdate::Exited(_)) => self.running_workers -= 1,
                Ok(WorkerUpdate::Answered(..)) => {}
                Err(_) => return, // the drop forces it
            }
        }
        self.client.close(limit / 2);
    }
}
