//! Finishes a message that the client leaves half written.
//!
//! The client queues a message as several frames: method, header, body. When the broker closes the channel in between, it
//! drops those that are left and answers `close-ok`. For a method in the middle of a message the broker ends the whole
//! connection (505 UNEXPECTED_FRAME). So what is missing is written first; a closing channel ignores the message.

use std::collections::HashMap;
use std::io::{self, Write};

use super::guard::{BODY, END_MARK, HEADER, Head, METHOD};

/// What a channel has announced and not sent yet.
#[derive(Clone, Copy)]
enum Missing {
    Header,
    /// So many bytes of a body.
    Body(u64),
}

/// Follows the frames that the client writes. The client offers whole frames, and offers again what was not taken.
#[derive(Default)]
pub(super) struct Contents {
    /// By channel.
    missing: HashMap<u16, Missing>,
    /// How many of the next bytes may go as they are.
    cleared: usize,
    /// The unwritten rest of a frame that we insert.
    ours: Vec<u8>,
}

impl Contents {
    /// Writes as many of these bytes as the stream takes, and before them what is missing.
    pub(super) fn write(&mut self, bytes: &[u8], stream: &mut impl Write) -> io::Result<usize> {
        while self.cleared == 0 {
            while !self.ours.is_empty() {
                let count = stream.write(&self.ours)?;
                self.ours.drain(..count);
            }
            self.cleared = self.clear(bytes);
        }
        let count = stream.write(bytes.get(..self.cleared).unwrap_or(bytes))?;
        self.cleared = self.cleared.saturating_sub(count);
        Ok(count)
    }

    /// How many of these bytes may go as they are; none when a frame of ours goes first.
    fn clear(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while let Some((head, payload)) = bytes.get(at..).and_then(Head::read) {
            let missing = self.missing.get(&head.channel).copied();
            match (head.kind, payload, missing) {
                // channel.close-ok
                (METHOD, [0, 20, 0, 41, ..], Some(missing)) => {
                    if at == 0 {
                        let frame = missing.frame(head.channel);
                        self.clear(&frame);
                        self.ours = frame;
                    }
                    return at;
                }
                // basic.publish
                (METHOD, [0, 60, 0, 40, ..], _) => self.set_missing(head.channel, Missing::Header),
                (HEADER, [_, _, _, _, size @ ..], _) => {
                    let size = size.first_chunk().copied().map_or(0, u64::from_be_bytes);
                    self.set_missing(head.channel, Missing::Body(size));
                }
                (BODY, _, Some(Missing::Body(left))) => {
                    self.set_missing(head.channel, Missing::Body(left.saturating_sub(head.size.into())));
                }
                _ => {}
            }
            at = at.saturating_add(head.frame_length());
        }
        bytes.len()
    }

    fn set_missing(&mut self, channel: u16, missing: Missing) {
        match missing {
            Missing::Body(0) => self.missing.remove(&channel),
            _ => self.missing.insert(channel, missing),
        };
    }
}

impl Missing {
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
mod tests;
