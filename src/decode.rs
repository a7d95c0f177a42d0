//! Turns the bytes of a file, of standard input or of a command's output into text. No other file looks for a byte
//! order mark in bytes. Payloads never pass through here, because they are sent as they are.
//!
//! The bytes are UTF-8, unless a byte order mark says that they are UTF-16, as Windows PowerShell writes it. The mark
//! is not part of the text, and line ends stay as they are.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// A [`TextReader`] decodes at most this many bytes of text at a time.
const PIECE_MAX: usize = 16 << 10;

/// The cause and the remedy for bytes that are no text.
pub(crate) const NOT_TEXT: &str =
    "the text is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8";

/// Reads bytes, and yields their text as UTF-8. It yields the text before an invalid byte, and then fails.
pub(crate) struct TextReader<R> {
    bytes: BufReader<R>,
    decoder: Decoder,
    text: VecDeque<u8>,
    /// This is set once the bytes have ended or were invalid. A terminal reports its end only once.
    end: Option<DecoderResult>,
}

impl<R: Read> TextReader<R> {
    pub(crate) fn new(bytes: R) -> Self {
        Self { bytes: BufReader::new(bytes), decoder: UTF_8.new_decoder(), text: VecDeque::new(), end: None }
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.is_empty() && self.end.is_none() {
            let bytes = self.bytes.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = String::with_capacity(PIECE_MAX);
            let (result, count) =
                self.decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.bytes.consume(count);
            self.text = text.into_bytes().into();
            if is_last || matches!(result, DecoderResult::Malformed(..)) {
                self.end = Some(result);
            }
        }
        if self.text.is_empty() && self.end != Some(DecoderResult::InputEmpty) {
            return Err(io::Error::new(ErrorKind::InvalidData, NOT_TEXT));
        }
        self.text.read(buffer)
    }
}

/// Returns the text with [`char::REPLACEMENT_CHARACTER`] for each invalid sequence. This suits input of which only a
/// part is used, such as one line of a password file. The caller must reject that part if it has this character.
pub(crate) fn lossy(bytes: &[u8]) -> String {
    let (text, ..) = UTF_8.decode(bytes);
    text.into_owned()
}

/// Returns `text` in each form in which a Windows program may save it.
#[cfg(test)]
pub(crate) fn from_windows(text: &str) -> [Vec<u8>; 4] {
    let text = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{text}");
    let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
    [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.into_bytes(), text.into_bytes()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields one byte for each read, as a slow pipe may. Like a terminal, it reports its end only once.
    struct Trickle<'a>(Option<&'a [u8]>);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.0.as_mut().expect("a read after the end").take(1).read(buffer)?;
            if count == 0 {
                self.0 = None;
            }
            Ok(count)
        }
    }

    #[test]
    fn every_encoding_gives_the_same_text_however_the_bytes_arrive() {
        for text in ["", "7", "🙂", "größe 日本 🙂 \u{fffd} \u{feff}", &"日本🙂".repeat(PIECE_MAX / 4)]
        {
            for bytes in from_windows(text) {
                assert_eq!(io::read_to_string(TextReader::new(&bytes[..])).unwrap(), text);
                assert_eq!(io::read_to_string(TextReader::new(Trickle(Some(&bytes)))).unwrap(), text);
                assert_eq!(lossy(&bytes), text);
            }
        }
    }

    #[test]
    fn bytes_that_are_no_text_fail_or_are_marked() {
        // The cases are Latin-1, UTF-8 and UTF-16 that are cut off, and half of a surrogate pair.
        for bytes in [&b"a\xe9b"[..], b"a\xc3", b"\xff\xfea\0b", b"\xff\xfea\0\x3d\xd8b\0"] {
            let mut text = String::new();
            let error = TextReader::new(bytes).read_to_string(&mut text).unwrap_err();
            assert_eq!((text.as_str(), error.to_string().as_str()), ("a", NOT_TEXT), "{bytes:?}");
            assert!(lossy(bytes).starts_with("a\u{fffd}"), "{bytes:?}");
        }
    }
}
