//! Tests the bytes that the frame filter passes to the client, however the network splits the broker's frames.

use crate::publisher::amiquip::frame_filter::*;

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&[kind, 0, 1][..], &size, payload, &[END_MARK]].concat()
}

/// A stream that yields the broker's bytes (the first field) in pieces of a fixed size (the second field).
struct Pieces(Vec<u8>, usize);

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.1.min(self.0.len()).min(buffer.len());
        self.0.drain(..count).zip(buffer).for_each(|(from, to)| *to = from);
        Ok(count)
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a filter that receives `sent` in pieces of `piece` bytes.
fn filter_of(sent: &[u8], piece: usize) -> FrameFilter {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = TcpStream::connect(&listener.local_addr().unwrap()).unwrap();
    let stream = Box::new(Pieces(sent.to_vec(), piece));
    FrameFilter::new(stream, socket, 300, None, Arc::new(HandshakeProgress::new()))
}

/// Passes `sent` through the filter in pieces of `piece` bytes. Returns the bytes that the client reads, and the
/// negotiated `frame_max`.
fn read(sent: &[u8], piece: usize) -> io::Result<(Vec<u8>, u32)> {
    let mut filter = filter_of(sent, piece);
    let (mut filtered, mut buffer) = (Vec::new(), vec![0; 4_096]);
    loop {
        match filter.read(&mut buffer)? {
            0 => return Ok((filtered, filter.progress.frame_max.load(Ordering::Relaxed))),
            count => filtered.extend(&buffer[..count]),
        }
    }
}

/// Calls `read` with pieces of many sizes, asserts that the results are all equal, and returns that result.
fn filtered(sent: &[u8]) -> (Vec<u8>, u32) {
    let all = read(sent, usize::MAX).unwrap();
    for piece in [1, 2, 6, 7, 8, 19, 100, 4_095] {
        assert!(read(sent, piece).unwrap() == all, "{piece} bytes at a time");
    }
    all
}

#[test]
fn valid_frames_pass_unchanged_however_the_reads_split_them() {
    let sizes = [0, 30, 503, 504, 505, 5_000, FRAME_MAX as usize];
    let frames = sizes.map(|size| [1, 2, 3, 8].map(|kind| frame(kind, &vec![b'x'; size])).concat()).concat();
    assert!(filtered(&frames) == (frames, FRAME_MAX));
}

#[test]
fn reading_an_invalid_or_oversized_frame_fails() {
    let too_large = frame(METHOD, &vec![b'x'; FRAME_MAX as usize + 1]);
    for sent in [&b"HTTP/1.1 400 Bad Request"[..], b"AMQP\0\0\x09\x01", b"\x15\x03\x01\0\x02", &too_large] {
        for piece in [1, 7, usize::MAX] {
            assert!(read(sent, piece).is_err());
            // The invalid bytes must also be detected when they follow a valid frame.
            assert!(read(&[&frame(METHOD, b"123"), sent].concat(), piece).is_err());
        }
    }
}

#[test]
fn the_brokers_frame_max_is_recorded_and_a_heartbeat_of_zero_is_replaced() {
    let tune = |frame_max: u32, heartbeat: u16| {
        let limits = [&[0, 10, 0, 30, 7, 255][..], &frame_max.to_be_bytes(), &heartbeat.to_be_bytes()];
        [frame(METHOD, &[0, 10, 0, 10, 0, 9]), frame(METHOD, &limits.concat())].concat()
    };
    for (offered, heartbeat, agreed, patched_heartbeat) in
        [(8_192, 60, 8_192, 60), (0, 0, FRAME_MAX, 300), (1 << 20, 256, FRAME_MAX, 256), (4_096, 1, 4_096, 1)]
    {
        let (received, frame_max) = filtered(&tune(offered, heartbeat));
        assert_eq!(
            (received, frame_max),
            (tune(offered, patched_heartbeat), agreed),
            "{offered} {heartbeat}"
        );
    }
}

#[test]
fn a_truncated_utf8_character_in_a_close_reason_becomes_question_marks() {
    for class_and_method in [[0, 10, 0, 50], [0, 20, 0, 40]] {
        let close = |reason: &[u8]| {
            let length = u8::try_from(reason.len()).unwrap();
            let payload = [&class_and_method[..], &[1, 147, length], reason, &[0, 60, 0, 40]].concat();
            frame(METHOD, &payload)
        };
        let full = "no exchange 'é' €";
        let bytes = full.as_bytes();
        for (cut, expected) in [(0, full), (1, "no exchange 'é' ??"), (2, "no exchange 'é' ?")] {
            let sent = close(&bytes[..bytes.len() - cut]);
            assert!(filtered(&sent).0 == close(expected.as_bytes()), "{expected}");
        }
    }
}

/// Returns a `connection.close` with the reply code 320 and the text `bye`.
fn connection_close() -> Vec<u8> {
    frame(METHOD, &[&[0, 10, 0, 50, 1, 64, 3][..], b"bye", &[0; 4]].concat())
}

#[test]
fn an_open_connections_stream_ends_right_after_the_close_and_earlier_confirms_pass() {
    let open_ok = frame(METHOD, &[0, 10, 0, 41, 0]);
    let ack = frame(METHOD, &[0, 60, 0, 80, 0, 0, 0, 0, 0, 0, 0, 1, 0]);
    let expected = [open_ok, ack, connection_close()].concat();
    let sent = [expected.clone(), frame(HEARTBEAT, &[])].concat();
    for piece in [1, 7, 19, usize::MAX] {
        let mut filter = filter_of(&sent, piece);
        let (mut received, mut buffer) = (Vec::<u8>::new(), vec![0; 4_096]);
        while received.len() < expected.len() {
            let count = filter.read(&mut buffer).unwrap();
            received.extend(&buffer[..count]);
        }
        assert_eq!(received, expected, "{piece} bytes at a time");
        assert_eq!(filter.read(&mut buffer).unwrap_err().to_string(), "bye (320)");
    }
}

/// The client reports a missing virtual host or permission only if it can finish this close itself.
#[test]
fn a_close_during_the_handshake_does_not_end_the_stream() {
    assert_eq!(filtered(&connection_close()).0, connection_close());
}
