//! The HTTP server: one thread with non-blocking connections.
//!
//! The number of connections, the size of a request and the time for each stage are limited. At the connection limit
//! the oldest connection is closed, so that idle clients cannot lock others out.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded};
use socket2::{Domain, Socket, Type};

use super::request::{self, HEAD_MAX, HttpHead, Reply};
use crate::relay::Stop;

/// The server keeps at most `CONNECTIONS_MAX` connections open, and accepts at most `ACCEPTED_MAX` new ones before it
/// serves the open ones again.
const CONNECTIONS_MAX: usize = 64;
const ACCEPTED_MAX: usize = 16;

/// The time limits for a client to send its request headers, to read the response, and to close the connection.
const HEAD_TIME: Duration = Duration::from_secs(5);
const RESPONSE_TIME: Duration = Duration::from_secs(10);
const CLOSE_TIME: Duration = Duration::from_secs(1);

/// After the response, the server reads and discards up to this many bytes, so that a client that sends too much can
/// still read the error.
const REST_MAX: usize = 4 * 1024 * 1024;

/// While no connection makes progress, the server sleeps between rounds. The sleep doubles from `PAUSE_MIN` up to
/// `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The server sleeps this long after `accept` fails, for example because it has run out of file descriptors.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);

/// The system keeps this many connections waiting to be accepted. `TcpListener::bind` asks for the same number.
const BACKLOG: i32 = 128;

/// Dropping a server waits at most this long to wake its thread, and as long again for the port to close.
const DROP_MAX: Duration = Duration::from_millis(500);

/// A handle on the HTTP server's thread. Dropping the handle closes the port, so that another relay can have it.
#[derive(Debug)]
pub(super) struct HttpServer {
    addr: SocketAddr,
    stop: Stop,
    closed: Receiver<()>,
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.stop.request();
        // The idle thread blocks in `accept`, so only a connection wakes it.
        if self.addr.ip().is_unspecified() {
            self.addr.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let _ = TcpStream::connect_timeout(&self.addr, DROP_MAX);
        let _ = self.closed.recv_timeout(DROP_MAX);
    }
}

/// Listens on `addr`. The address `[::]` means all IPv4 and IPv6 addresses, or all IPv4 addresses on a host without
/// IPv6, so that the same container image works on every network.
///
/// # Errors
/// Fails if the address is in use, does not belong to this machine, or needs a privilege.
pub(super) fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    if addr.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(addr);
    }
    match bind_both_families(addr) {
        // Kernels and sandboxes without IPv6 fail with various errors, so any error falls back to IPv4. The exception
        // is a port in use, which shows that the host has IPv6.
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port()))
        }
        bound => bound,
    }
}

/// Binds a socket that accepts both IPv6 and IPv4. With `TcpListener::bind`, that would depend on the sysctl
/// `net.ipv6.bindv6only`.
fn bind_both_families(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    // A restarted relay must get its port while connections of its predecessor are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts the HTTP server's thread. `answer` returns the reply for a path.
///
/// # Errors
/// Fails if the operating system cannot start a thread.
pub(super) fn start(
    listener: TcpListener,
    answer: impl Fn(&str) -> Reply + Send + 'static,
) -> io::Result<HttpServer> {
    let addr = listener.local_addr()?;
    let is_local = addr.ip().is_loopback();
    let stop = Stop::new();
    let thread_stop = stop.clone();
    let (has_closed, closed) = bounded(1);
    let respond = move |head: &[u8]| respond(head, is_local, &answer);

    thread::Builder::new().name("outboxd-http".into()).spawn(move || {
        let mut connections = Vec::new();
        let mut pause = PAUSE_MIN;
        while !thread_stop.requested() {
            let mut moved = accept(&listener, &mut connections);
            connections.retain_mut(|connection: &mut Visitor| {
                let step = connection.step(&respond);
                moved |= step != Polled::Waits;
                step != Polled::Done
            });
            pause = if moved { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            // With no open connection there is no need to sleep, because `accept` blocks.
            if !moved && !connections.is_empty() {
                thread::sleep(pause);
            }
        }
        drop(listener);
        let _ = has_closed.send(());
    })?;
    Ok(HttpServer { addr, stop, closed })
}

/// Accepts waiting connections, and returns whether there were any. If no connection is open, it blocks until one
/// arrives.
fn accept(listener: &TcpListener, connections: &mut Vec<Visitor>) -> bool {
    let mut taken = 0;
    while taken < ACCEPTED_MAX {
        let may_wait = connections.is_empty();
        let accepted = listener.set_nonblocking(!may_wait).and_then(|()| listener.accept());
        match accepted {
            Ok((stream, _)) => {
                taken += 1;
                if connections.len() >= CONNECTIONS_MAX {
                    connections.remove(0);
                }
                if stream.set_nonblocking(true).is_ok() {
                    let _ = stream.set_nodelay(true);
                    connections.push(Visitor::new(stream));
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(_) => {
                thread::sleep(REFUSED_PAUSE);
                break;
            }
        }
    }
    taken > 0
}

struct Visitor {
    stream: TcpStream,
    stage: HttpStage,
    /// The deadline of the current stage, at which the server closes the connection.
    until: Instant,
}

enum HttpStage {
    Reading(Vec<u8>),
    Writing {
        response: Vec<u8>,
        written: usize,
    },
    /// The response is sent. Further input is discarded, because unread input would reset the connection.
    Closing {
        left: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Polled {
    /// The connection cannot make progress until the client sends or reads more.
    Waits,
    Moved,
    Done,
}

impl Visitor {
    fn new(stream: TcpStream) -> Self {
        Self { stream, stage: HttpStage::Reading(Vec::new()), until: Instant::now() + HEAD_TIME }
    }

    /// Does one read or write, without blocking.
    fn step(&mut self, respond: &impl Fn(&[u8]) -> Option<Vec<u8>>) -> Polled {
        if Instant::now() >= self.until {
            return Polled::Done;
        }
        match self.transfer(respond).map_err(|error| error.kind()) {
            Ok(step) => step,
            Err(ErrorKind::WouldBlock) => Polled::Waits,
            Err(ErrorKind::Interrupted) => Polled::Moved,
            Err(_) => Polled::Done,
        }
    }

    fn transfer(&mut self, respond: &impl Fn(&[u8]) -> Option<Vec<u8>>) -> io::Result<Polled> {
        let mut buffer = [0; HEAD_MAX];
        match &mut self.stage {
            HttpStage::Reading(head) => {
                let room = HEAD_MAX.saturating_sub(head.len());
                match self.stream.read(buffer.get_mut(..room).unwrap_or_default())? {
                    0 => return Ok(Polled::Done),
                    count => head.extend(buffer.iter().take(count)),
                }
                if let Some(response) = respond(head) {
                    self.stage = HttpStage::Writing { response, written: 0 };
                    self.until = Instant::now() + RESPONSE_TIME;
                }
            }
            HttpStage::Writing { response, written } => {
                *written += self.stream.write(response.get(*written..).unwrap_or_default())?;
                if *written >= response.len() {
                    self.stream.shutdown(Shutdown::Write)?;
                    self.stage = HttpStage::Closing { left: REST_MAX };
                    self.until = Instant::now() + CLOSE_TIME;
                }
            }
            HttpStage::Closing { left } => match self.stream.read(&mut buffer)? {
                count if count > 0 && *left > count => *left -= count,
                _ => return Ok(Polled::Done),
            },
        }
        Ok(Polled::Moved)
    }
}

/// Returns the response to the request bytes in `head`, or `None` if the request is valid so far but incomplete.
fn respond(head: &[u8], is_local: bool, answer: &impl Fn(&str) -> Reply) -> Option<Vec<u8>> {
    match request::read(head, is_local) {
        HttpHead::Partial => None,
        HttpHead::Wrong(reply) => Some(request::response(&reply, false)),
        HttpHead::Get { path, head_only } => {
            // A panic while rendering must not end the server.
            let reply = catch_unwind(AssertUnwindSafe(|| answer(&path)));
            let reply = reply.unwrap_or_else(|_| Reply::plain(500, "internal error in outboxd; see its log"));
            Some(request::response(&reply, head_only))
        }
    }
}
