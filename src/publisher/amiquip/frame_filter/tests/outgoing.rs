//! Tests that half-written messages are completed and that the login gets its password, however few bytes the stream
//! accepts at a time.

use crate::publisher::amiquip::frame_filter::*;

/// A stream that alternates between failing with `WouldBlock` and accepting at most `takes` bytes.
struct ShortWriter {
    takes: usize,
    is_full: bool,
    taken: Vec<u8>,
}

impl Write for ShortWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_full = !self.is_full;
        if self.is_full {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.takes.min(bytes.len());
        self.taken.extend(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).unwrap();
    [&[kind][..], &channel.to_be_bytes(), &size.to_be_bytes(), payload, &[END_MARK]].concat()
}

fn publish(channel: u16) -> Vec<u8> {
    frame(METHOD, channel, b"\0\x3C\0\x28\0\0\x01x\x01y\0")
}

fn header(channel: u16, size: u64) -> Vec<u8> {
    frame(HEADER, channel, &[&[0, 60, 0, 0][..], &size.to_be_bytes(), &[0x80, 0, 1, b'z']].concat())
}

fn body(channel: u16, size: usize) -> Vec<u8> {
    frame(BODY, channel, &vec![b'b'; size])
}

fn close_ok(channel: u16) -> Vec<u8> {
    frame(METHOD, channel, &[0, 20, 0, 41])
}

fn open(channel: u16) -> Vec<u8> {
    frame(METHOD, channel, &[0, 20, 0, 10, 0])
}

/// Returns the bytes that reach the broker when the client writes `parts` one after the other. The writing is repeated
/// with streams that accept different numbers of bytes at a time, and the results must be equal.
fn written(parts: &[Vec<u8>]) -> Vec<u8> {
    let through = |takes: usize| {
        let mut stream = ShortWriter { takes, is_full: false, taken: Vec::new() };
        let (mut completer, mut queued) = (MessageCompleter::default(), Vec::new());
        let mut parts = parts.iter();
        loop {
            match parts.next() {
                Some(part) => queued.extend(part),
                None if queued.is_empty() => return stream.taken,
                None => {}
            }
            if let Ok(count) = completer.write(&queued, &mut stream) {
                queued.drain(..count);
            }
        }
    };
    let all = through(usize::MAX);
    for takes in [1, 2, 7, 8, 11, 4_095, 100_000] {
        assert!(through(takes) == all, "{takes} bytes at a time");
    }
    all
}

#[test]
fn complete_messages_are_written_unchanged() {
    let protocol_header = b"AMQP\0\0\x09\x01".to_vec();
    let parts = [
        protocol_header,
        open(1),
        publish(1),
        publish(2),
        header(2, 0),
        header(1, 300),
        body(1, 100),
        close_ok(2),
        frame(8, 0, b""),
        body(1, 200),
        close_ok(1),
        open(1),
        close_ok(7),
    ];
    assert_eq!(written(&parts), parts.concat());
}

#[test]
fn a_half_written_message_is_completed_before_close_ok() {
    let empty = || frame(HEADER, 1, &[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let zeros = |size| frame(BODY, 1, &vec![0; size]);
    let cases = [
        (vec![publish(1)], vec![empty()]),
        (vec![publish(1), header(1, 1)], vec![zeros(1)]),
        (vec![publish(1), header(1, 300), body(1, 100)], vec![zeros(200)]),
        (vec![publish(1), header(1, 4_088)], vec![zeros(4_088)]),
        (vec![publish(1), header(1, 10_000), body(1, 1)], vec![zeros(4_088), zeros(4_088), zeros(1_823)]),
        // The first message is complete, and only the second is half written.
        (vec![publish(1), header(1, 2), body(1, 2), publish(1)], vec![empty()]),
    ];
    for (sent, missing) in cases {
        // Channel 2 is in the middle of a message too, but stays open, so its message must be left alone.
        let neighbours = [publish(2), header(2, 50)].concat();
        let after = [close_ok(1), body(2, 50), open(1), publish(1), header(1, 0)].concat();
        let sent = [sent.concat(), neighbours].concat();
        let expected = [&sent[..], &missing.concat(), &after].concat();
        assert!(written(&[sent, after]) == expected, "{missing:?}");
    }
}

#[test]
fn messages_are_completed_on_several_channels_that_close_at_once() {
    let sent = [publish(1), publish(2), header(2, 5), publish(64)].concat();
    let ends = [close_ok(64), close_ok(1), close_ok(2)];
    let missing = [
        frame(HEADER, 64, &[&[0, 60][..], &[0; 12]].concat()),
        frame(HEADER, 1, &[&[0, 60][..], &[0; 12]].concat()),
        frame(BODY, 2, &[0; 5]),
    ];
    let expected: Vec<u8> = missing.iter().zip(&ends).flat_map(|(it, end)| [&it[..], end].concat()).collect();
    assert_eq!(written(&[sent.clone(), ends.concat()]), [sent, expected].concat());
}

#[test]
fn the_login_is_written_once_with_the_password_in_place_of_the_placeholder() {
    // The user's name equals the placeholder, and must stay as it is.
    let start_ok = |password: &str| {
        let response = format!("\0{}\0{password}", password::PLACEHOLDER);
        let length = u32::try_from(response.len()).unwrap().to_be_bytes();
        let before = b"\0\x0A\0\x0B\0\0\0\x03\x01xV\x05PLAIN";
        frame(METHOD, 0, &[&before[..], &length, response.as_bytes(), b"\x05en_US"].concat())
    };
    let given = start_ok(password::PLACEHOLDER);
    for (password, takes) in [(String::new(), 1), ("pässword".into(), 3), ("x".repeat(70_000), 4096)] {
        let mut stream = ShortWriter { takes, is_full: false, taken: Vec::new() };
        let mut login = LoginWriter { password: password.clone(), written: 0 };
        assert_eq!(login.write(b"AMQP\0\0\x09\x01", &mut stream).unwrap(), None);
        let count = (0..100).find_map(|_| login.write(&given, &mut stream).ok());
        assert_eq!(count, Some(Some(given.len())));
        assert_eq!(stream.taken, start_ok(&password));
    }
}
