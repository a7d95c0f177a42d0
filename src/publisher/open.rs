//! Opening and closing a session. Name resolution, TCP, TLS, login and channels share one deadline.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use amiquip::{Auth, Connection, ConnectionOptions, ConnectionTuning};
use crossbeam_channel::{Sender, bounded, unbounded};
use rayon::ThreadPoolBuilder;

use crate::config::Broker;
use crate::error::{Error, Kind, Result, Server};
use crate::message::FRAME_MAX;

use super::client::Client;
use super::desk::Desk;
use super::guard::{Guard, Plain};
use super::lane::{Duty, LaneShared, Update};
use super::screen::Exchanges;
use super::socket::{self, KillSwitch};
#[cfg(feature = "tls")]
use super::tls;
use super::url::BrokerAddress;
use super::wire::opening_failed;
use super::{BrokerInfo, Session, State};

/// Frames that a lane may queue for the client's I/O thread: three for each message of a window. With the client's default
/// of 16 the two threads wake each other every five messages, which is a quarter of the relay's CPU.
const FRAMES_QUEUED_MAX: usize = 1024;

/// Channels are numbered up to this. The client would hang once the numbers ran over.
const CHANNEL_MAX: u16 = 64;

/// By how much the client's own deadline comes after ours.
const CLIENT_MARGIN: Duration = Duration::from_secs(5);

impl Session {
    /// Opens a connection and its channels within `open_timeout`, name resolution included.
    ///
    /// # Errors
    /// Names the broker and the reason; never the URL.
    pub fn open(config: &Broker) -> Result<Self> {
        let address = BrokerAddress::parse(config.url.expose())
            .map_err(|reason| Error::new(Kind::Configuration, format!("amqp_url: {reason}")))?;
        let deadline = Instant::now() + config.open_timeout;
        let client = connect_within(&address, config.open_timeout)?;
        // One more than the workers: suspects are tried on a lane of their own.
        let pool = ThreadPoolBuilder::new()
            .num_threads(config.workers + 1)
            .thread_name(|n| format!("outboxd-lane-{n}"))
            .panic_handler(|_| {})
            .build()
            .map_err(no_thread)?;
        let (feed, fed) = unbounded();
        let (sender, updates) = unbounded();
        let mut session = Self {
            config: config.clone(),
            state: State::Open,
            client,
            exchanges: Exchanges::default(),
            desk: Desk::new(),
            pool,
            lanes: 0,
            shared: Arc::new(LaneShared::new(sender)),
            feed: Some(feed),
            fed,
            trial: None,
            updates,
            last_update: Instant::now(),
            answers: Vec::new(),
        };
        for _ in 0..config.workers {
            let left = deadline.saturating_duration_since(Instant::now());
            if let Err(error) = session.start_lane(Duty::Window, session.fed.clone(), left) {
                if Instant::now() >= deadline {
                    return Err(timed_out(&address, config.open_timeout, "a channel"));
                }
                // At a channel limit the broker closes the connection, and only that error names the limit.
                let closed = session
                    .client
                    .end_reason()
                    .filter(|it| matches!(it, amiquip::Error::ServerClosedConnection { .. }));
                return Err(opening_failed(&address, &closed.unwrap_or(error)));
            }
        }
        Ok(session)
    }

    /// What the broker says of itself.
    pub fn broker(&self) -> BrokerInfo {
        self.client.broker()
    }

    /// Ends the connection in order, in at most `limit`; by force after that.
    pub fn close(mut self, limit: Duration) {
        self.feed = None;
        let deadline = Instant::now() + limit / 2;
        while self.lanes > 0 && self.state == State::Open {
            match self.updates.recv_deadline(deadline) {
                Ok(Update::Exited(_)) => self.lanes -= 1,
                Ok(Update::Answered(..)) => {}
                Err(_) => return, // the drop forces it
            }
        }
        self.client.close(limit / 2);
    }
}

fn no_thread(error: impl Display) -> Error {
    Error::new(Kind::Internal, format!("starting a thread failed: {error}"))
}

/// Connects on a thread of its own, which is left behind after `limit`: name resolution cannot be interrupted.
fn connect_within(address: &BrokerAddress, limit: Duration) -> Result<Client> {
    let (kill_sender, kill) = bounded(1);
    let (sender, connected) = bounded(1);
    let deadline = Instant::now() + limit;
    let theirs = address.clone();
    thread::Builder::new()
        .name("outboxd-broker-open".into())
        .spawn(move || drop(sender.send(connect(&theirs, deadline, &kill_sender))))
        .map_err(no_thread)?;
    if let Ok(result) = connected.recv_deadline(deadline) {
        return result;
    }
    let phase = match kill.try_recv() {
        Ok(kill) => {
            KillSwitch::pull(&kill);
            "the broker's answer to the connection"
        }
        Err(_) => "its address to answer",
    };
    Err(timed_out(address, limit, phase))
}

fn timed_out(address: &BrokerAddress, limit: Duration, phase: &str) -> Error {
    let what = format!(
        "opening a session on broker {address} waited longer than open_timeout {limit:?} for {phase}"
    );
    Error::new(Kind::Unavailable(Server::Broker), what)
}

fn connect(
    address: &BrokerAddress,
    deadline: Instant,
    kill_sender: &Sender<Arc<KillSwitch>>,
) -> Result<Client> {
    let unavailable = |reason: String| {
        let what = format!("opening a session on broker {address} failed: {reason}");
        Error::new(Kind::Unavailable(Server::Broker), what)
    };
    #[cfg(feature = "tls")]
    let connector = address.tls.as_ref().map(tls::connector).transpose()?;
    let socket = socket::connect(&address.host, address.port, deadline).map_err(|reason| {
        unavailable(reason).with_remedy("is it running? check host and port in AMQP_URL")
    })?;
    let broken = |error: io::Error| unavailable(error.to_string());
    let kill = Arc::new(KillSwitch::new(&socket).map_err(broken)?);
    let _ = kill_sender.send(Arc::clone(&kill));
    let stream: Box<dyn Plain> = Box::new(socket.try_clone().map_err(broken)?);
    // Our stream has to stand above TLS, so the handshake is ours too. It may block here.
    #[cfg(feature = "tls")]
    let stream = match connector {
        Some(connector) => {
            let named = address.tls.as_ref().and_then(|it| it.server_name.as_ref()).unwrap_or(&address.host);
            tls::shake_hands(&connector, named, stream).map_err(|error| opening_failed(address, &error))?
        }
        None => stream,
    };
    // From here on nothing blocks on the socket.
    let socket = mio::net::TcpStream::from_stream(socket).map_err(broken)?;
    let frame_max = Arc::new(AtomicU32::new(FRAME_MAX));
    let guard = Guard::new(stream, socket, address.heartbeat_s, Arc::clone(&frame_max));
    let options = ConnectionOptions::default()
        .auth(auth(address))
        .virtual_host(address.vhost.clone())
        .heartbeat(address.heartbeat_s)
        .channel_max(CHANNEL_MAX)
        .frame_max(FRAME_MAX)
        // Our deadline must come first: the client would report a silent broker as a refused login.
        .connection_timeout(Some(deadline.saturating_duration_since(Instant::now()) + CLIENT_MARGIN));
    Connection::insecure_open_stream(
        guard,
        options,
        ConnectionTuning::default().mem_channel_bound(FRAMES_QUEUED_MAX),
    )
    .and_then(|connection| Client::new(connection, Arc::clone(&kill), frame_max.load(Ordering::Relaxed)))
    .inspect_err(|_| kill.pull())
    .map_err(|error| opening_failed(address, &error))
}

fn auth(address: &BrokerAddress) -> Auth {
    if address.external {
        return Auth::External;
    }
    Auth::Plain { username: address.user.clone(), password: address.password.clone() }
}
