//! The frame filter is our stream between the client library and the socket. It sits above TLS, so it sees plain AMQP
//! frames. It changes only the frames that the client would get wrong.
//!
//! # Incoming frames
//!
//! [`FrameFilter`] works around four faults in how the client reads:
//!
//! - The client allocates as much memory as a frame's head asks for, unchecked. A web server's answer would cost over
//!   a gigabyte.
//! - The client adopts the broker's `heartbeat = 0`, which switches heartbeats off.
//! - The client ends the connection if the broker has truncated an error text in the middle of a UTF-8 character.
//! - The client panics if a request of ours, such as for a new channel, is waiting when it reads the broker's
//!   `connection.close`. So the filter ends the stream with an error right after that frame, and the client returns
//!   before it looks at the request. It then sends no `close-ok`, and the broker sees the socket close instead.
//!
//! The filter also records the broker's `frame_max`, which the client does not expose.
//!
//! # Outgoing frames
//!
//! The client queues a message as several frames: method, header and body. If the broker closes the channel in
//! between, the client drops the remaining frames and answers `close-ok`. The broker treats a method in the middle of
//! a message as a protocol error, and ends the whole connection (505 UNEXPECTED_FRAME). So [`MessageCompleter`] first
//! writes filler for the missing frames. The broker ignores that message, because its channel is closing.
//!
//! [`LoginWriter`] puts the password into the login, because the client must not know it (`password.rs`).

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use mio::net::TcpStream;
use mio::{Evented, Poll, PollOpt, Ready, Token};

use super::password;
use crate::message::FRAME_MAX;

/// These four constants are AMQP's frame types: method, content header, content body and heartbeat.
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;

const END_MARK: u8 = 0xCE;

/// A frame of up to this many bytes is buffered until it is complete. Every frame that needs a patch is shorter than
/// this.
const BUFFERED_FRAME_MAX: usize = 512;

/// The first seven bytes of every frame (AMQP 0-9-1, section 4.2.3).
struct FrameHead {
    kind: u8,
    channel: u16,
    /// The size of the frame's payload in bytes.
    size: u32,
}

impl FrameHead {
    const LENGTH: usize = 7;

    /// Parses the head at the start of `bytes`, and returns it with the bytes that follow. Returns `None` if the head
    /// is incomplete.
    fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let [kind, c1, c2, s1, s2, s3, s4, rest @ ..] = bytes else { return None };
        let channel = u16::from_be_bytes([*c1, *c2]);
        Some((Self { kind: *kind, channel, size: u32::from_be_bytes([*s1, *s2, *s3, *s4]) }, rest))
    }

    /// Returns the length of the whole frame in bytes, including its head and its end mark.
    fn frame_length(&self) -> usize {
        usize::try_from(self.size).unwrap_or(usize::MAX).saturating_add(Self::LENGTH + 1)
    }
}

/// A stream of unencrypted bytes: either the socket itself, or a TLS stream over the socket.
pub(super) trait ByteStream: Read + Write + Send + 'static {}

impl<T: Read + Write + Send + 'static> ByteStream for T {}

/// The progress of the AMQP handshake, as the frame filter observes it in the broker's frames.
pub(super) struct HandshakeProgress {
    /// True while the broker has asked for the login and has not yet accepted it.
    pub(super) checks_login: AtomicBool,
    /// The largest frame size in bytes that both the broker and the relay accept.
    pub(super) frame_max: AtomicU32,
}

impl HandshakeProgress {
    pub(super) fn new() -> Self {
        Self { checks_login: AtomicBool::new(false), frame_max: AtomicU32::new(FRAME_MAX) }
    }
}

/// The reply code and text of the broker's `connection.close`. This is the error with which the filter ends the stream.
#[derive(Debug, Clone)]
struct BrokerClose {
    code: u16,
    text: String,
}

impl fmt::Display for BrokerClose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.text, self.code)
    }
}

impl std::error::Error for BrokerClose {}

/// Turns the read error with which the filter has ended the stream into the client's own error for a
/// `connection.close`. Any other error is returned unchanged.
pub(super) fn restore_close_reason(error: amiquip::Error) -> amiquip::Error {
    let amiquip::Error::IoErrorReadingSocket { source } = &error else { return error };
    match source.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(BrokerClose { code, text }) => {
            amiquip::Error::ServerClosedConnection { code: *code, message: text.clone() }
        }
        None => error,
    }
}

/// The state of the connection, according to the broker's frames.
enum ConnectionState {
    /// The broker has not sent `connection.open-ok` yet. A `connection.close` in this state is left to the client,
    /// because no request can be waiting.
    Opening,
    Open,
    Closed(BrokerClose),
}

pub(super) struct FrameFilter {
    stream: Box<dyn ByteStream>,
    /// The socket underneath `stream`, which the client polls for readiness.
    socket: TcpStream,
    heartbeat_s: u16,
    progress: Arc<HandshakeProgress>,
    state: ConnectionState,
    /// A large frame is passed to the client library in parts, as they arrive. This is the number of bytes of that
    /// frame that are still to come, after which the next frame begins.
    left: usize,
    /// The start of an incomplete frame, which has been read from the stream but not yet passed to the client.
    buffered: Vec<u8>,
    /// This is `None` once the login is written, or if the login needs no password.
    login: Option<LoginWriter>,
    outgoing: MessageCompleter,
}

impl FrameFilter {
    /// Wraps `stream`. The filter updates `progress` during the handshake, and substitutes `heartbeat_s` if the
    /// broker proposes no heartbeat.
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        socket: TcpStream,
        heartbeat_s: u16,
        password: Option<String>,
        progress: Arc<HandshakeProgress>,
    ) -> Self {
        let outgoing = MessageCompleter::default();
        let login = password.map(|password| LoginWriter { password, written: 0 });
        Self {
            stream,
            socket,
            heartbeat_s,
            progress,
            state: ConnectionState::Opening,
            left: 0,
            buffered: Vec::new(),
            login,
            outgoing,
        }
    }

    /// Validates and patches the frames in `bytes`. Returns how many bytes may be passed to the client; the remaining
    /// bytes must wait for the rest of their frame, or follow the broker's `connection.close`.
    fn filter(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let invalid = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let mut at = self.left.min(bytes.len());
        self.left -= at;
        while let Some(rest) = bytes.get_mut(at..).filter(|rest| !rest.is_empty()) {
            if !matches!(rest.first(), Some(&(METHOD | HEADER | BODY | HEARTBEAT))) {
                return invalid("the server does not speak AMQP 0-9-1");
            }
            let Some((head, _)) = FrameHead::read(rest) else { break };
            if head.size > FRAME_MAX {
                return invalid("the server sent a frame that is larger than the negotiated frame_max");
            }
            // The bytes `0, 10, 0, 10` mark `connection.start`, with which the broker asks for the login. Only the
            // start of the frame is matched, because the frame may be too long to be buffered whole.
            if let [METHOD, _, _, _, _, _, _, 0, 10, 0, 10, ..] = rest {
                self.progress.checks_login.store(true, Ordering::Relaxed);
            }

            let length = head.frame_length();
            match rest.get_mut(FrameHead::LENGTH..length) {
                Some(payload) if head.kind == METHOD => {
                    self.patch(payload);
                    self.update_state(payload);
                }
                Some(_) => {}
                None if length <= BUFFERED_FRAME_MAX => break,
                None => {
                    self.left = length - rest.len();
                    return Ok(bytes.len());
                }
            }
            at += length;
            if matches!(self.state, ConnectionState::Closed(_)) {
                break;
            }
        }
        Ok(at)
    }

    /// Patches the payload of a method frame in place, if the client would mishandle it (AMQP 0-9-1, sections 1.4 and
    /// 1.5).
    fn patch(&self, method: &mut [u8]) {
        match method {
            // `connection.tune` carries the channel limit, the frame size limit and the heartbeat interval.
            [0, 10, 0, 30, _, _, a, b, c, d, heartbeat @ .., _] => {
                self.progress.checks_login.store(false, Ordering::Relaxed);
                let offered = u32::from_be_bytes([*a, *b, *c, *d]);
                if (1..FRAME_MAX).contains(&offered) {
                    self.progress.frame_max.store(offered, Ordering::Relaxed);
                }
                // If the broker proposes a heartbeat of 0, the client library would switch heartbeats off. So our own
                // interval is written into the frame instead. RabbitMQ's own clients also ignore a 0 from only one
                // side.
                if heartbeat == [0, 0] {
                    heartbeat.copy_from_slice(&self.heartbeat_s.to_be_bytes());
                }
            }
            // `connection.close` and `channel.close` carry a reply code and a text. Invalid UTF-8 in the text becomes
            // `?`.
            [0, 10, 0, 50, _, _, length, rest @ ..] | [0, 20, 0, 40, _, _, length, rest @ ..] => {
                let Some(reason) = rest.get_mut(..usize::from(*length)) else { return };
                while let Err(error) = std::str::from_utf8(reason) {
                    reason.iter_mut().skip(error.valid_up_to()).take(1).for_each(|byte| *byte = b'?');
                }
            }
            _ => {}
        }
    }

    /// Records whether the payload of a method frame opens or closes the connection.
    fn update_state(&mut self, method: &[u8]) {
        match (&self.state, method) {
            // This is `connection.open-ok`.
            (ConnectionState::Opening, [0, 10, 0, 41, ..]) => self.state = ConnectionState::Open,
            // This is `connection.close`.
            (ConnectionState::Open, [0, 10, 0, 50, high, low, length, rest @ ..]) => {
                let code = u16::from_be_bytes([*high, *low]);
                let text = String::from_utf8_lossy(rest.get(..usize::from(*length)).unwrap_or(rest)).into();
                self.state = ConnectionState::Closed(BrokerClose { code, text });
            }
            _ => {}
        }
    }
}

impl Read for FrameFilter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let ConnectionState::Closed(close) = &self.state {
            return Err(io::Error::other(close.clone()));
        }
        loop {
            // The client's buffer is always larger than `BUFFERED_FRAME_MAX`, so the buffered bytes fit with room to
            // spare.
            let (before, room) = buffer.split_at_mut(self.buffered.len().min(buffer.len()));
            let count = self.stream.read(room)?;
            if count == 0 {
                return Ok(0);
            }
            before.iter_mut().zip(&self.buffered).for_each(|(to, from)| *to = *from);

            let filled = before.len() + count;
            let bytes = buffer.get_mut(..filled).unwrap_or_default();
            let passed = self.filter(bytes)?;
            self.buffered.clear();
            self.buffered.extend(bytes.iter().skip(passed));
            if passed > 0 {
                return Ok(passed);
            }
        }
    }
}

impl Write for FrameFilter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(login) = &mut self.login {
            if let Some(count) = login.write(bytes, &mut self.stream)? {
                self.login = None;
                return Ok(count);
            }
        }
        self.outgoing.write(bytes, &mut self.stream)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl amiquip::IoStream for FrameFilter {}

impl Evented for FrameFilter {
    fn register(&self, poll: &Poll, token: Token, interest: Ready, options: PollOpt) -> io::Result<()> {
        self.socket.register(poll, token, interest, options)
    }

    fn reregister(&self, poll: &Poll, token: Token, interest: Ready, options: PollOpt) -> io::Result<()> {
        self.socket.reregister(poll, token, interest, options)
    }

    fn deregister(&self, poll: &Poll) -> io::Result<()> {
        self.socket.deregister(poll)
    }
}

/// Writes the client's login with the real password. Like [`MessageCompleter`], it relies on the client passing whole
/// frames, and passing them again if the stream would block.
struct LoginWriter {
    password: String,
    /// How many bytes of the changed frame the stream has accepted.
    written: usize,
}

impl LoginWriter {
    /// If `bytes` begin with the login, writes that whole frame and returns its original length. The login is never in
    /// the middle of `bytes`, because the broker asks for it only after it has read all earlier bytes.
    fn write(&mut self, bytes: &[u8], stream: &mut impl Write) -> io::Result<Option<usize>> {
        let Some((head, _)) = FrameHead::read(bytes) else { return Ok(None) };
        let method = bytes.get(FrameHead::LENGTH..head.frame_length() - 1);
        let Some(method) = method.and_then(|method| password::put_into(method, &self.password)) else {
            return Ok(None);
        };

        let frame = build_frame(METHOD, head.channel, &method);
        while let Some(rest) = frame.get(self.written..).filter(|rest| !rest.is_empty()) {
            match stream.write(rest)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => self.written += count,
            }
        }
        Ok(Some(head.frame_length()))
    }
}

/// The part of a message that the client has announced on a channel and has not written yet.
#[derive(Clone, Copy)]
enum UnwrittenPart {
    Header,
    /// This many bytes of the message body are still unwritten.
    Body(u64),
}

/// Tracks the frames that the client writes, and completes a half-written message before its channel is closed. It
/// relies on the client passing whole frames, and passing again any bytes that the stream did not accept.
#[derive(Default)]
struct MessageCompleter {
    /// The unwritten part of the current message, for each channel that is in the middle of a message.
    unwritten: HashMap<u16, UnwrittenPart>,
    /// How many of the bytes that the client library writes next have already been inspected, and need no filler frame
    /// before them.
    checked: usize,
    /// The bytes of a filler frame that the stream has not accepted yet. A filler frame is a dummy header or body that
    /// completes a half-written message.
    inserted: Vec<u8>,
}

impl MessageCompleter {
    /// Writes as much of `bytes` as the stream accepts, and returns how many were written. If the bytes would close a
    /// channel in the middle of a message, dummy frames that complete the message are written first.
    fn write(&mut self, bytes: &[u8], stream: &mut impl Write) -> io::Result<usize> {
        while self.checked == 0 {
            while !self.inserted.is_empty() {
                let count = stream.write(&self.inserted)?;
                self.inserted.drain(..count);
            }
            self.checked = self.check(bytes);
        }
        let count = stream.write(bytes.get(..self.checked).unwrap_or(bytes))?;
        self.checked = self.checked.saturating_sub(count);
        Ok(count)
    }

    /// Returns how many of `bytes` may be written unchanged. Returns 0 if a half-written message has to be completed
    /// first; the next dummy frame for that message is then in `self.inserted`.
    fn check(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while let Some((head, payload)) = bytes.get(at..).and_then(FrameHead::read) {
            let unwritten = self.unwritten.get(&head.channel).copied();
            match (head.kind, payload, unwritten) {
                // The client is about to send `channel.close-ok` in the middle of a message. The broker would end the
                // whole connection for that, so the message is first completed with dummy frames.
                (METHOD, [0, 20, 0, 41, ..], Some(unwritten)) => {
                    if at == 0 {
                        let frame = unwritten.frame(head.channel);
                        self.check(&frame);
                        self.inserted = frame;
                    }
                    return at;
                }
                // `basic.publish` begins a message, so a content header has to follow.
                (METHOD, [0, 60, 0, 40, ..], _) => self.set_unwritten(head.channel, UnwrittenPart::Header),
                (HEADER, [_, _, _, _, size @ ..], _) => {
                    let size = size.first_chunk().copied().map_or(0, u64::from_be_bytes);
                    self.set_unwritten(head.channel, UnwrittenPart::Body(size));
                }
                (BODY, _, Some(UnwrittenPart::Body(left))) => {
                    let left = left.saturating_sub(head.size.into());
                    self.set_unwritten(head.channel, UnwrittenPart::Body(left));
                }
                _ => {}
            }
            at = at.saturating_add(head.frame_length());
        }
        bytes.len()
    }

    fn set_unwritten(&mut self, channel: u16, unwritten: UnwrittenPart) {
        match unwritten {
            UnwrittenPart::Body(0) => self.unwritten.remove(&channel),
            _ => self.unwritten.insert(channel, unwritten),
        };
    }
}

impl UnwrittenPart {
    /// Builds a dummy frame that stands in for the missing header, or for the next piece of the missing body.
    fn frame(self, channel: u16) -> Vec<u8> {
        /// The largest payload of a filler frame. Every broker accepts frames of 4,096 bytes, of which 8 are framing.
        const PIECE: usize = 4_096 - 8;
        let (kind, payload) = match self {
            // The filler is a content header of class `basic` that announces an empty body and no properties.
            Self::Header => (HEADER, [&[0, 60][..], &[0; 12]].concat()),
            Self::Body(left) => (BODY, vec![0; usize::try_from(left).unwrap_or(PIECE).min(PIECE)]),
        };
        build_frame(kind, channel, &payload)
    }
}

fn build_frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).unwrap_or_default();
    [&[kind][..], &channel.to_be_bytes(), &size.to_be_bytes(), payload, &[END_MARK]].concat()
}

#[cfg(test)]
mod tests {
    mod closing;
    mod incoming;
    mod outgoing;
}
