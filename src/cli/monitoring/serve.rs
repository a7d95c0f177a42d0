//! The HTTP server: one thread with non-blocking connections.
//!
//! Connections, request sizes and times are bounded. At the limit the oldest connection is closed, so idle clients lock
//! nobody out.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::request::{self, HEAD_MAX, HttpHead, Reply};

/// Most connections at once, and most that are taken before the others have their turn.
const CONNECTIONS_MAX: usize = 64;
const ACCEPTED_MAX: usize = 16;

/// How long a client may take for the head of its request, for reading the response, and for closing after that.
const HEAD_TIME: Duration = Duration::from_secs(5);
const RESPONSE_TIME: Duration = Duration::from_secs(10);
const CLOSE_TIME: Duration = Duration::from_secs(1);

/// Most bytes that are read and discarded, so that a client that sends too much can still read the error.
const REST_MAX: usize = 4 * 1024 * 1024;

/// The pause after an idle round doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// After the system refused to take a connection, such as for want of file descriptors.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);

/// The system keeps this many connections waiting to be accepted. `TcpListener::bind` asks for the same number.
const BACKLOG: i32 = 128;

/// Listens on `addr`. The address `[::]` stands for all addresses of both families, and for those of IPv4 on a host
/// without IPv6, so that one container file fits every network.
///
/// # Errors
/// The address is in use, is not this machine's, or needs a privilege.
pub(super) fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    if addr.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(addr);
    }
    match bind_both_families(addr) {
        // Kernels and sandboxes refuse IPv6 with different errors. A port that is in use shows that the host has IPv6.
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port()))
        }
        bound => bound,
    }
}

/// `TcpListener::bind` would leave it to the sysctl `net.ipv6.bindv6only` whether the socket accepts IPv4 too.
fn bind_both_families(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    // A restarted relay must get its port while connections of its predecessor are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts the thread; it ends with the process.
///
/// # Errors
/// The operating system gives no thread.
pub(super) fn start(
    listener: TcpListener,
    answer: impl Fn(&str) -> Reply + Send + 'static,
) -> io::Result<()> {
    let is_local = listener.local_addr()?.ip().is_loopback();
    let respond = move |head: &[u8]| respond(head, is_local, &answer);
    thread::Builder::new().name("outboxd-http".into()).spawn(move || {
        let mut connections = Vec::new();
        let mut pause = PAUSE_MIN;
        loop {
            let mut moved = accept(&listener, &mut connections);
            connections.retain_mut(|it: &mut Visitor| {
                let step = it.step(&respond);
                moved |= step != Polled::Waits;
                step != Polled::Done
            });
            pause = if moved { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            // Without connections, `accept` blocks instead.
            if !moved && !connections.is_empty() {
                thread::sleep(pause);
            }
        }
    })?;
    Ok(())
}

/// Accepts waiting connections, and returns whether there were any. Blocks if none is open.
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
    /// When it is closed, whatever it is doing.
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
    /// It is the client's turn.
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

/// The response to a head, once it is whole or wrong.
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
