//! Turns a connected socket into a client that is logged in, by doing the TLS and AMQP handshakes with one node.
//! Choosing the node is left to `nodes.rs`.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use amiquip::{Auth, Connection, ConnectionOptions, ConnectionTuning};

use crate::error::{Error, Result};
use crate::message::FRAME_MAX;

use super::client::{Client, spawn_with_result};
use super::convert::opening_failed;
use super::frame_filter::{ByteStream, FrameFilter, HandshakeProgress};
use super::password::PLACEHOLDER;
use super::socket::KillSwitch;
#[cfg(feature = "tls")]
use super::tls;
use crate::config::LoginNames;
use crate::config::url::broker::{BrokerAddress, Host};
use crate::publisher::nodes::{TimeShare, no_thread, unavailable};

/// How many frames a worker may queue for the client's I/O thread. That is enough for the 256 messages that a channel
/// may have unconfirmed by default, at three frames each. With the client's default of 16, the two threads wake each
/// other every five messages, which costs a quarter of the relay's CPU time.
const FRAMES_QUEUED_MAX: usize = 1024;

/// The highest channel number to use. Without a low limit the client would hang once its channel numbers overflowed.
/// The limit still leaves room for the channels on which the relay tests queues that send no confirms. The broker may
/// take a minute to close such a channel.
const CHANNEL_MAX: u16 = 2047;

/// The client library's own connection timeout is set this much later than our deadline. Ours must expire first,
/// because the library would report a silent broker as a failed login.
const CLIENT_MARGIN: Duration = Duration::from_secs(5);

/// RabbitMQ answers a failed login by staying silent for three seconds and then closing the connection. So a close
/// before the minimum delay is not a failed login, and a failed login is expected to be reported within the maximum
/// delay.
const LOGIN_FAILURE_DELAY_MIN: Duration = Duration::from_millis(2500);
const LOGIN_FAILURE_DELAY_MAX: Duration = Duration::from_secs(4);

/// The login data and TLS configuration, which are the same for every node.
#[derive(Clone)]
pub(in crate::publisher) struct Handshake {
    pub(in crate::publisher) address: BrokerAddress,
    pub(in crate::publisher) names: LoginNames,
    #[cfg(feature = "tls")]
    connector: Option<native_tls::TlsConnector>,
}

impl Handshake {
    /// Prepares the handshake, and reads the certificate and key files if the URL asks for TLS.
    pub(in crate::publisher) fn new(address: BrokerAddress, names: LoginNames) -> Result<Self> {
        Ok(Self {
            #[cfg(feature = "tls")]
            connector: address.tls.as_ref().map(tls::connector).transpose()?,
            address,
            names,
        })
    }

    /// Logs in to one node. The client library's login cannot be interrupted, so it runs on a thread of its own. The
    /// socket is shut down if the time allowed for this node, `share`, runs out.
    pub(in crate::publisher) fn run(
        &self,
        host: &Host,
        socket: TcpStream,
        share: &mut TimeShare,
    ) -> Result<Client> {
        let login_fails_by = Instant::now() + LOGIN_FAILURE_DELAY_MAX;
        let kill = Arc::new(KillSwitch::new(&socket).map_err(broken)?);
        let progress = Arc::new(HandshakeProgress::new());
        let work = {
            let this = self.clone();
            let host = host.clone();
            let share = *share;
            let kill = Arc::clone(&kill);
            let progress = Arc::clone(&progress);
            move || this.log_in(&host, socket, kill, &progress, share)
        };
        let connected = spawn_with_result("outboxd-broker-open", work).map_err(no_thread)?;

        let mut result = connected.recv_deadline(share.until);
        // RabbitMQ waits three seconds before it refuses a login. With many nodes, the time allowed for each can be
        // shorter than that, so the wait is extended. Otherwise a wrong password would look like a hanging node, and
        // would be tried on every node.
        if result.is_err() && progress.checks_login.load(Ordering::Relaxed) && login_fails_by < share.deadline
        {
            share.until = login_fails_by;
            result = connected.recv_deadline(login_fails_by);
        }
        result
            .unwrap_or_else(|_| Err(share.timed_out("the broker to complete the handshake")))
            .inspect_err(|_| kill.pull())
    }

    fn log_in(
        &self,
        #[cfg_attr(not(feature = "tls"), allow(unused_variables))] host: &Host,
        socket: TcpStream,
        kill: Arc<KillSwitch>,
        progress: &Arc<HandshakeProgress>,
        share: TimeShare,
    ) -> Result<Client> {
        let address = &self.address;
        let began = Instant::now();
        let stream: Box<dyn ByteStream> = Box::new(socket.try_clone().map_err(broken)?);
        // We do the TLS handshake ourselves, because our `FrameFilter` has to see the AMQP frames unencrypted. The
        // socket is still in blocking mode here, so the handshake completes in one call.
        #[cfg(feature = "tls")]
        let stream = match &self.connector {
            Some(connector) => {
                let name =
                    address.tls.as_ref().and_then(|tls| tls.server_name.as_ref()).unwrap_or(&host.name);
                tls::shake_hands(connector, name, stream)
                    .map_err(|error| opening_failed(address, &self.names, &error))?
            }
            None => stream,
        };

        // This conversion makes the socket non-blocking.
        let socket = mio::net::TcpStream::from_stream(socket).map_err(broken)?;
        let password = (!address.external).then(|| address.password.clone());
        let filter = FrameFilter::new(stream, socket, address.heartbeat_s, password, Arc::clone(progress));

        let options = ConnectionOptions::default()
            .auth(auth(address))
            .virtual_host(address.vhost.clone())
            .heartbeat(address.heartbeat_s)
            .channel_max(CHANNEL_MAX)
            .frame_max(FRAME_MAX)
            // Our deadline must expire first, because the client would report a silent broker as a failed login.
            .connection_timeout(Some(share.deadline.saturating_duration_since(began) + CLIENT_MARGIN));
        let tuning = ConnectionTuning::default().mem_channel_bound(FRAMES_QUEUED_MAX);
        Connection::insecure_open_stream(filter, options, tuning)
            .and_then(|connection| Client::new(connection, kill, progress.frame_max.load(Ordering::Relaxed)))
            .map_err(|error| match error {
                // The client library reports any close during the login as invalid credentials. But RabbitMQ waits
                // three seconds before it refuses a login, and this close came sooner. So the node is probably shutting
                // down, and another node may work.
                amiquip::Error::InvalidCredentials
                    if !share.is_only_node && began.elapsed() < LOGIN_FAILURE_DELAY_MIN =>
                {
                    unavailable("failed: the node closed the connection during the login".into())
                }
                error => opening_failed(address, &self.names, &error),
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
    Auth::Plain { username: address.user.clone(), password: PLACEHOLDER.into() }
}
