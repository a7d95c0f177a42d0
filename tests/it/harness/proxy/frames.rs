//! Splits the bytes that an AMQP 0-9-1 client sends into frames, so that the proxy can drop its messages and nothing else.
//!
//! A frame is: its type, its channel (16 bits), the size of its content (32 bits), the content, and an end mark. A message
//! is the method Basic.Publish, followed on the same channel by a header frame and body frames.
//!
//! This file uses no sockets, threads or clock.

use std::collections::HashSet;

/// The length of the protocol header that a client sends before its first frame, in bytes.
const PROTOCOL_HEADER: usize = 8;

/// The length of a frame without its content, in bytes.
const FRAME_OVERHEAD: usize = 8;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;

/// The content of a Basic.Publish begins with its class and method numbers.
const PUBLISH: [u8; 4] = [0, 60, 0, 40];

/// The frames that the client of one connection sends.
#[derive(Default)]
pub struct Frames {
    /// Whether messages are dropped. A message whose first frame has passed still passes whole, because the broker would
    /// close the connection over half a message.
    pub is_mute: bool,
    has_protocol_header_passed: bool,
    /// The bytes of a frame that has not arrived completely.
    partial: Vec<u8>,
    /// The channels on which a Basic.Publish was dropped.
    muted_channels: HashSet<[u8; 2]>,
}

impl Frames {
    /// Takes the client's next bytes, and returns the complete frames that go on to the broker.
    pub fn filter(&mut self, bytes: &[u8]) -> Vec<u8> {
        let received = [&self.partial, bytes].concat();
        let (mut rest, mut passed) = (&received[..], Vec::new());
        while let Some((frame, after)) = self.length(rest).and_then(|length| rest.split_at_checked(length)) {
            if !self.has_protocol_header_passed || !self.drops(frame) {
                passed.extend_from_slice(frame);
            }
            self.has_protocol_header_passed = true;
            rest = after;
        }
        self.partial = rest.to_vec();
        passed
    }

    /// Returns the length of the frame or protocol header that `bytes` begin with, if enough of it is there to tell.
    fn length(&self, bytes: &[u8]) -> Option<usize> {
        if !self.has_protocol_header_passed {
            return Some(PROTOCOL_HEADER);
        }
        let size = bytes.get(3..7)?.try_into().ok()?;
        Some(FRAME_OVERHEAD + u32::from_be_bytes(size) as usize)
    }

    fn drops(&mut self, frame: &[u8]) -> bool {
        let channel = [frame[1], frame[2]];
        match frame[0] {
            METHOD if self.is_mute && frame[7..].starts_with(&PUBLISH) => {
                self.muted_channels.insert(channel);
                true
            }
            HEADER | BODY => self.muted_channels.contains(&channel),
            _ => false,
        }
    }
}
