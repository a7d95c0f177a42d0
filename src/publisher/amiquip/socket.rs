//! The TCP socket under the broker's client, opened by us, and the switch that ends it.
//!
//! The client sets no option on its socket and can wait on it without end. NODELAY spares small batches Nagle's
//! 40 ms. Keepalive notices a vanished peer on an idle connection, the user timeout on a busy one.

use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 3;
const USER_TIMEOUT: Duration = Duration::from_secs(15);

pub(in crate::publisher) fn connect(address: SocketAddr, limit: Duration) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, limit)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    stream.set_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(stream)
}

/// Ends a connection at once, whatever its client is waiting for.
///
/// A second handle on the client's socket. Once pulled, the client's I/O thread reads the end of the stream and
/// frees everybody who waits for it; and the socket is closed with a reset, so that bytes that are still queued are
/// dropped instead of appearing in a queue after we gave up on them.
#[derive(Debug)]
pub(super) struct KillSwitch {
    stream: TcpStream,
}

impl KillSwitch {
    pub(super) fn new(stream: &TcpStream) -> std::io::Result<Self> {
        Ok(Self { stream: stream.try_clone()? })
    }

    /// Ends the connection. Errors only mean that it has ended already.
    pub(super) fn pull(&self) {
        let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        let _ = self.stream.shutdown(Shutdown::Read);
    }
}
