//! Tests the real client behind the frame filter, with a broker that closes the connection at the worst moment.

use std::net::{self, TcpListener};
use std::sync::Barrier;
use std::thread;

use amiquip::{Auth, Connection, ConnectionOptions, ConnectionTuning};

use crate::publisher::amiquip::frame_filter::*;

const REASON: &str = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'";

/// A socket that stops the client's I/O thread at a heartbeat, until the test has passed `pause` twice. The thread then
/// finds at once everything that has happened meanwhile.
struct PausingSocket {
    socket: net::TcpStream,
    pause: Arc<Barrier>,
}

impl Read for PausingSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.socket.read(buffer)?;
        if buffer[..count] != build_frame(HEARTBEAT, 0, &[]) {
            return Ok(count);
        }
        self.pause.wait();
        self.pause.wait();
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Write for PausingSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

fn send_method(broker: &mut net::TcpStream, parts: &[&[u8]]) {
    broker.write_all(&build_frame(METHOD, 0, &parts.concat())).unwrap();
}

fn skip_frame(broker: &mut net::TcpStream) {
    let mut bytes = [0; FrameHead::LENGTH];
    broker.read_exact(&mut bytes).unwrap();
    let (head, _) = FrameHead::read(&bytes).unwrap();
    broker.read_exact(&mut vec![0; head.frame_length() - FrameHead::LENGTH]).unwrap();
}

/// Plays the broker's part of the handshake: `connection.start`, `connection.tune` and `connection.open-ok`.
fn accept_login(broker: &mut net::TcpStream) {
    let mut protocol_header = [0; 8];
    broker.read_exact(&mut protocol_header).unwrap();
    send_method(broker, &[&[0, 10, 0, 10, 0, 9], &[0; 4], b"\0\0\0\x05PLAIN", b"\0\0\0\x05en_US"]);
    skip_frame(broker);
    send_method(broker, &[&[0, 10, 0, 30, 7, 255], &FRAME_MAX.to_be_bytes(), &[0, 0]]);
    skip_frame(broker);
    skip_frame(broker);
    send_method(broker, &[&[0, 10, 0, 41, 0]]);
}

/// Returns an open connection, and the broker's end of its socket.
fn open(pause: &Arc<Barrier>) -> (Connection, net::TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut broker, _) = listener.accept().unwrap();
    broker.set_nodelay(true).unwrap();
    let login = thread::spawn(move || {
        accept_login(&mut broker);
        broker
    });

    let stream = Box::new(PausingSocket { socket: socket.try_clone().unwrap(), pause: Arc::clone(pause) });
    let socket = TcpStream::from_stream(socket).unwrap();
    let filter = FrameFilter::new(stream, socket, 300, None, Arc::new(HandshakeProgress::new()));
    let options = ConnectionOptions::<Auth>::default();
    let connection = Connection::insecure_open_stream(filter, options, ConnectionTuning::default()).unwrap();
    (connection, login.join().unwrap())
}

#[test]
fn the_client_reports_the_brokers_reason_and_does_not_panic_if_a_request_is_waiting_at_the_close() {
    let pause = Arc::new(Barrier::new(2));
    let (mut connection, mut broker) = open(&pause);
    broker.write_all(&build_frame(HEARTBEAT, 0, &[])).unwrap();
    pause.wait();

    let length = u8::try_from(REASON.len()).unwrap();
    send_method(
        &mut broker,
        &[&[0, 10, 0, 50], &320_u16.to_be_bytes(), &[length], REASON.as_bytes(), &[0; 4]],
    );
    // This request meets the same fault as one for a channel, but returns without waiting for the I/O thread.
    let _alarms = connection.listen_for_connection_blocked().unwrap();
    pause.wait();

    let error = restore_close_reason(connection.close().unwrap_err());
    assert!(
        matches!(&error, amiquip::Error::ServerClosedConnection { code: 320, message } if message == REASON),
        "{error:?}"
    );
}
