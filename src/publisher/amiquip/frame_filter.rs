//! Our stream between the client and the socket, above TLS. It corrects three faults in how the client reads:
//!
//! - It allocates what a frame's head asks for, unchecked. A web server's answer would cost over a gigabyte.
//! - It takes the broker's `heartbeat = 0` as its own.
//! - It ends the connection when the broker has cut an error text within a character.
//!
//! It also reads the broker's `frame_max`, which the client does not tell. `content.rs` corrects what the client writes.
//!
//! Finishes a message that the client leaves half written.
//!
//! The client queues a message as several frames: method, header, body. When the broker closes the channel in between, it
//! drops those that are left and answers `close-ok`. For a method in the middle of a message the broker ends the whole
//! connection (505 UNEXPECTED_FRAME). So what is missing is written first; a closing channel ignores the message.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use mio::net::TcpStream;
use mio::{Evented, Poll, PollOpt, Ready, Token};

use crate::message::FRAME_MAX;

/// The frame types: method, content header, body, heartbeat.
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;

const END_MARK: u8 = 0xCE;

/// Frames up to this many bytes are held back until they are complete. Every frame that needs mending is shorter.
const BUFFERED_FRAME_MAX: usize = 512;

/// What a frame begins with: AMQP 0-9-1, section 4.2.3.
struct FrameHead {
    kind: u8,
    channel: u16,
    /// The bytes of its payload.
    size: u32,
}

impl FrameHead {
    const LENGTH: usize = 7;

    /// A frame's head, and the bytes after it.
    fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let [kind, c1, c2, s1, s2, s3, s4, rest @ ..] = bytes else { return None };
        let channel = u16::from_be_bytes([*c1, *c2]);
        Some((Self { kind: *kind, channel, size: u32::from_be_bytes([*s1, *s2, *s3, *s4]) }, rest))
    }

    /// The whole frame's bytes, with its end mark.
    fn frame_length(&self) -> usize {
        usize::try_from(self.size).unwrap_or(usize::MAX).saturating_add(Self::LENGTH + 1)
    }
}

/// The socket, or TLS over it.
pub(super) trait ByteStream: Read + Write + Send + 'static {}

impl<T: Read + Write + Send + 'static> ByteStream for T {}

/// What the broker has said in the handshake so far.
pub(super) struct HandshakeProgress {
    /// It has asked for our login, and not accepted it yet.
    pub(super) checks_login: AtomicBool,
    /// The largest frame that both sides take.
    pub(super) frame_max: AtomicU32,
}

impl HandshakeProgress {
    pub(super) fn new() -> Self {
        Self { checks_login: AtomicBool::new(false), frame_max: AtomicU32::new(FRAME_MAX) }
    }
}

pub(super) struct FrameFilter {
    stream: Box<dyn ByteStream>,
    /// The socket under `stream`, for the client to poll.
    socket: TcpStream,
    heartbeat_s: u16,
    progress: Arc<HandshakeProgress>,
    /// The bytes still to come of a frame that is handed on in parts.
    left: usize,
    /// What was read and is not handed on yet.
    buffered: Vec<u8>,
    outgoing: MessageCompleter,
}

impl FrameFilter {
    /// `progress` is filled in during the handshake. `heartbeat_s` counts if the broker proposes none.
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        socket: TcpStream,
        heartbeat_s: u16,
        progress: Arc<HandshakeProgress>,
    ) -> Self {
        let outgoing = MessageCompleter::default();
        Self { stream, socket, heartbeat_s, progress, left: 0, buffered: Vec::new(), outgoing }
    }

    /// Checks and mends these bytes. Returns how many may be handed on; the others wait for the rest of their frame.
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
                return invalid("a frame is larger than was agreed on");
            }
            // connection.start, which may be too long to be kept until it is complete.
            if let [METHOD, _, _, _, _, _, _, 0, 10, 0, 10, ..] = rest {
                self.progress.checks_login.store(true, Ordering::Relaxed);
            }
            let length = head.frame_length();
            match rest.get_mut(FrameHead::LENGTH..length) {
                Some(payload) if head.kind == METHOD => self.patch(payload),
                Some(_) => {}
                None if length <= BUFFERED_FRAME_MAX => break,
                None => {
                    self.left = length - rest.len();
                    return Ok(bytes.len());
                }
            }
            at += length;
        }
        Ok(at)
    }

    /// Mends a method: AMQP 0-9-1, sections 1.4 and 1.5.
    fn patch(&self, method: &mut [u8]) {
        match method {
            // connection.tune: the limits of channels and frames, and the heartbeat.
            [0, 10, 0, 30, _, _, a, b, c, d, heartbeat @ .., _] => {
                self.progress.checks_login.store(false, Ordering::Relaxed);
                let offered = u32::from_be_bytes([*a, *b, *c, *d]);
                if (1..FRAME_MAX).contains(&offered) {
                    self.progress.frame_max.store(offered, Ordering::Relaxed);
                }
                // The broker's own clients take the larger value when one of them is 0.
                if heartbeat == [0, 0] {
                    heartbeat.copy_from_slice(&self.heartbeat_s.to_be_bytes());
                }
            }
            // connection.close and channel.close: a code and a reason.
            [0, 10, 0, 50, _, _, length, rest @ ..] | [0, 20, 0, 40, _, _, length, rest @ ..] => {
                let Some(reason) = rest.get_mut(..usize::from(*length)) else { return };
                while let Err(error) = std::str::from_utf8(reason) {
                    reason.iter_mut().skip(error.valid_up_to()).take(1).for_each(|byte| *byte = b'?');
                }
            }
            _ => {}
        }
    }
}

impl Read for FrameFilter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            // The client always has more room than is ever kept.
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

/// What a channel has announced and not sent yet.
#[derive(Clone, Copy)]
enum UnwrittenPart {
    Header,
    /// So many bytes of a body.
    Body(u64),
}

/// Follows the frames that the client writes. The client offers whole frames, and offers again what was not taken.
#[derive(Default)]
struct MessageCompleter {
    /// By channel.
    unwritten: HashMap<u16, UnwrittenPart>,
    /// How many of the next bytes may go as they are.
    checked: usize,
    /// The unwritten rest of a frame that we insert.
    inserted: Vec<u8>,
}

impl MessageCompleter {
    /// Writes as many of these bytes as the stream takes, and before them what is missing.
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

    /// How many of these bytes may go as they are; none when a frame of ours goes first.
    fn check(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while let Some((head, payload)) = bytes.get(at..).and_then(FrameHead::read) {
            let unwritten = self.unwritten.get(&head.channel).copied();
            match (head.kind, payload, unwritten) {
                // channel.close-ok
                (METHOD, [0, 20, 0, 41, ..], Some(unwritten)) => {
                    if at == 0 {
                        let frame = unwritten.frame(head.channel);
                        self.check(&frame);
                        self.inserted = frame;
                    }
                    return at;
                }
                // basic.publish
                (METHOD, [0, 60, 0, 40, ..], _) => self.set_unwritten(head.channel, UnwrittenPart::Header),
                (HEADER, [_, _, _, _, size @ ..], _) => {
                    let size = size.first_chunk().copied().map_or(0, u64::from_be_bytes);
                    self.set_unwritten(head.channel, UnwrittenPart::Body(size));
                }
                (BODY, _, Some(UnwrittenPart::Body(left))) => {
                    self.set_unwritten(
                        head.channel,
                        UnwrittenPart::Body(left.saturating_sub(head.size.into())),
                    );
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
    /// The next frame that fills the gap.
    fn frame(self, channel: u16) -> Vec<u8> {
        /// Every broker takes frames of 4,096 bytes.
        const PIECE: usize = 4_096 - 8;
        let (kind, payload) = match self {
            // Of class basic, without a body and properties.
            Self::Header => (HEADER, [&[0, 60][..], &[0; 12]].concat()),
            Self::Body(left) => (BODY, vec![0; usize::try_from(left).unwrap_or(PIECE).min(PIECE)]),
        };
        let size = u32::try_from(payload.len()).unwrap_or_default();
        [&[kind][..], &channel.to_be_bytes(), &size.to_be_bytes(), &payload, &[END_MARK]].concat()
    }
}

#[cfg(test)]
mod tests {
    mod incoming;
    mod outgoing;
}
