//! From a connected socket to a client that is logged in: TLS and AMQP's handshake with one node.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use amiquip::{Auth, Connection, ConnectionOptions, ConnectionTuning};

use crate::error::{Error, Result};
use crate::message::FRAME_MAX;

use super::client::{Client, aside};
use super::convert::opening_failed;
use super::frame_filter::{Greeting, Guard, Plain};
use super::socket::KillSwitch;
#[cfg(feature = "tls")]
use super::tls;
use crate::config::url::broker::{BrokerAddress, Host};
use crate::publisher::nodes::{Share, no_thread, unavailable};

/// Frames that a lane may queue for the client's I/O thread: three for each message of a window. With the client's default
/// of 16 the two threads wake each other every five messages, which is a quarter of the relay's CPU.
const FRAMES_QUEUED_MAX: usize = 1024;

/// Channels are numbered up to this. The client would hang once the numbers ran over.
const CHANNEL_MAX: u16 = 64;

/// By how much the client's own deadline comes after ours.
const CLIENT_MARGIN: Duration = Duration::from_secs(5);

/// RabbitMQ refuses a login by closing the connection after three silent seconds.
const REFUSAL_MIN: Duration = Duration::from_millis(2500);
const REFUSAL_MAX: Duration = Duration::from_secs(4);

/// What is the same for every node.
#[derive(Clone)]
pub(in crate::publisher) struct Handshake {
    pub(in crate::publisher) address: BrokerAddress,
    #[cfg(feature = "tls")]
    connector: Option<native_tls::TlsConnector>,
}

impl Handshake {
    /// Reads the files for TLS.
    pub(in crate::publisher) fn new(address: BrokerAddress) -> Result<Self> {
        Ok(Self {
            #[cfg(feature = "tls")]
            connector: address.tls.as_ref().map(tls::connector).transpose()?,
            address,
        })
    }

    /// Logs in on a thread of its own, and ends the socket under it when the node's share of the time is over.
    pub(in crate::publisher) fn run(
        &self,
        host: &Host,
        socket: TcpStream,
        share: &mut Share,
    ) -> Result<Client> {
        let refused_by = Instant::now() + REFUSAL_MAX;
        let kill = Arc::new(KillSwitch::new(&socket).map_err(broken)?);
        let greeting = Arc::new(Greeting::new());
        let work = {
            let (this, host, share) = (self.clone(), host.clone(), *share);
            let (kill, greeting) = (Arc::clone(&kill), Arc::clone(&greeting));
            move || this.log_in(&host, socket, kill, &greeting, share)
        };
        let connected = aside("outboxd-broker-open", work).map_err(no_thread)?;
        let mut result = connected.recv_deadline(share.until);
        // With many nodes a share is short. A refusal must not pass for a hang, or every node would be asked.
        if result.is_err() && greeting.checks_login.load(Ordering::Relaxed) && refused_by < share.deadline {
            share.until = refused_by;
            result = connected.recv_deadline(refused_by);
        }
        result
            .unwrap_or_else(|_| Err(share.timed_out("the broker's answer to the connection")))
            .inspect_err(|_| kill.pull())
    }

    fn log_in(
        &self,
        #[cfg_attr(not(feature = "tls"), allow(unused_variables))] host: &Host,
        socket: TcpStream,
        kill: Arc<KillSwitch>,
        greeting: &Arc<Greeting>,
        share: Share,
    ) -> Result<Client> {
        let (address, began) = (&self.address, Instant::now());
        let stream: Box<dyn Plain> = Box::new(socket.try_clone().map_err(broken)?);
        // Our stream has to stand above TLS, so the handshake is ours too. It may block here.
        #[cfg(feature = "tls")]
        let stream = match &self.connector {
            Some(connector) => {
                let name = address.tls.as_ref().and_then(|it| it.server_name.as_ref()).unwrap_or(&host.name);
                tls::shake_hands(connector, name, stream).map_err(|error| opening_failed(address, &error))?
            }
            None => stream,
        };
        // From here on nothing blocks on the socket.
        let socket = mio::net::TcpStream::from_stream(socket).map_err(broken)?;
        let guard = Guard::new(stream, socket, address.heartbeat_s, Arc::clone(greeting));
        let options = ConnectionOptions::default()
            .auth(auth(address))
            .virtual_host(address.vhost.clone())
            .heartbeat(address.heartbeat_s)
            .channel_max(CHANNEL_MAX)
            .frame_max(FRAME_MAX)
            // Our deadline must come first: the client would report a silent broker as a refused login.
            .connection_timeout(Some(share.deadline.saturating_duration_since(began) + CLIENT_MARGIN));
        let tuning = ConnectionTuning::default().mem_channel_bound(FRAMES_QUEUED_MAX);
        Connection::insecure_open_stream(guard, options, tuning)
            .and_then(|connection| Client::new(connection, kill, greeting.frame_max.load(Ordering::Relaxed)))
            .map_err(|error| match error {
                // Too soon for a refusal: this node is going down, and another may work.
                amiquip::Error::InvalidCredentials
                    if !share.is_only_node && began.elapsed() < REFUSAL_MIN =>
                {
                    unavailable("failed: it ended the connection during the login".into())
                }
                error => opening_failed(address, &error),
            })
    }
}

fn broken(error: io::Error) -> Error {
    unavailable(format!("failed: {error}"))
}

fn auth(address: &BrokerAddress) -> Auth {
    if address.external {
        return Auth::External;
    }
    Auth::Plain { username: address.user.clone(), password: address.password.clone() }
}
