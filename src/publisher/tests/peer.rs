//! A real [`Session`] whose broker is played by the test. A thread answers the login and the requests, and the test
//! answers each published message, in the order that it chooses.
//!
//! The bytes are those of AMQP 0-9-1. The payload of a method frame begins with the numbers of its class and method.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::config::{Secret, Settings};
use crate::event::Outcome;
use crate::message::Message;
use crate::publisher::{Job, JobId, JobResult, Session};
use crate::testing::watchdog;

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// The sessions' `publish_timeout`, which no test waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) const CHANNEL_MAX: u8 = 16;
const FRAME_MAX: u32 = 4096;

/// Returns a job for the exchange `x` and the routing key `k`. Its body is one byte, the number of its row.
pub(crate) fn job(row: u8) -> Job {
    let message =
        Message { exchange: "x".into(), routing_key: "k".into(), body: vec![row], ..Message::test_message() };
    Job::new(JobId { claim: 1, row: row.into() }, message)
}

/// A message that has reached the broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Published {
    pub(crate) row: u8,
    pub(crate) channel: u16,
    tag: u64,
}

/// The broker's end of the connection.
pub(crate) struct Peer {
    socket: TcpStream,
    /// The last delivery tag of each open channel.
    tags: HashMap<u16, u64>,
    /// The channel errors, by name. The broker answers with one if the client declares an exchange of that name, or
    /// publishes with that routing key.
    pub(crate) refusals: HashMap<&'static str, (u16, &'static str)>,
}

impl Peer {
    pub(crate) fn ack(&mut self, message: Published) {
        self.send(message.channel, &[&[0, 60, 0, 80], &message.tag.to_be_bytes(), &[0]]);
    }

    pub(crate) fn nack(&mut self, message: Published) {
        self.send(message.channel, &[&[0, 60, 0, 120], &message.tag.to_be_bytes(), &[0]]);
    }

    pub(crate) fn close_channel(&mut self, channel: u16, (code, text): (u16, &str)) {
        self.tags.remove(&channel);
        self.send(
            channel,
            &[&[0, 20, 0, 40], &code.to_be_bytes(), &[text.len() as u8], text.as_bytes(), &[0; 4]],
        );
    }

    /// Sends `connection.blocked` or `connection.unblocked`.
    pub(crate) fn set_alarm(&mut self, is_on: bool) {
        self.send(0, &[if is_on { b"\0\x0a\0\x3c\x03low" } else { &[0, 10, 0, 61] }]);
    }

    fn send(&mut self, channel: u16, method: &[&[u8]]) {
        let payload = method.concat();
        let frame =
            [&[1][..], &channel.to_be_bytes(), &(payload.len() as u32).to_be_bytes(), &payload, &[0xCE]];
        // The session may have reset the connection, which is for the test to judge.
        let _ = self.socket.write_all(&frame.concat());
    }

    fn refusal(&self, name: &[u8]) -> Option<(u16, &'static str)> {
        self.refusals.get(std::str::from_utf8(&name[1..=name[0].into()]).unwrap()).copied()
    }

    fn answer(&mut self, channel: u16, method: &[u8]) {
        match method {
            // These four are `connection.start-ok`, `connection.open`, `channel.open` and `channel.close`.
            [0, 10, 0, 11, ..] => {
                self.send(0, &[&[0, 10, 0, 30, 0, CHANNEL_MAX], &FRAME_MAX.to_be_bytes(), &[0, 0]])
            }
            [0, 10, 0, 40, ..] => self.send(0, &[&[0, 10, 0, 41, 0]]),
            [0, 20, 0, 10, ..] => {
                self.tags.insert(channel, 0);
                self.send(channel, &[&[0, 20, 0, 11], &[0; 4]]);
            }
            [0, 20, 0, 40, ..] => self.send(channel, &[&[0, 20, 0, 41]]),
            _ if !self.tags.contains_key(&channel) => {}
            // These three are `confirm.select` that waits for a reply, `exchange.declare` and `basic.publish`.
            [0, 85, 0, 10, 0] => self.send(channel, &[&[0, 85, 0, 11]]),
            [0, 40, 0, 10, _, _, exchange @ ..] => match self.refusal(exchange) {
                Some(error) => self.close_channel(channel, error),
                None => self.send(channel, &[&[0, 40, 0, 11]]),
            },
            [0, 60, 0, 40, _, _, length, names @ ..] => match self.refusal(&names[usize::from(*length)..]) {
                Some(error) => self.close_channel(channel, error),
                None => *self.tags.get_mut(&channel).unwrap() += 1,
            },
            _ => {}
        }
    }
}

/// Reads the client's frames until the connection ends.
fn serve(mut socket: TcpStream, peer: &Mutex<Peer>, published: &Sender<Published>) -> io::Result<()> {
    socket.read_exact(&mut [0; 8])?;
    // This is `connection.start`, with no properties, one login mechanism and one locale.
    peer.lock().unwrap().send(0, &[&[0, 10, 0, 10, 0, 9], &[0; 4], b"\0\0\0\x05PLAIN\0\0\0\x05en_US"]);
    loop {
        let mut head = [0; 7];
        socket.read_exact(&mut head)?;
        let [kind, high, low, size @ ..] = head;
        let channel = u16::from_be_bytes([high, low]);
        let mut payload = vec![0; u32::from_be_bytes(size) as usize + 1];
        socket.read_exact(&mut payload)?;
        payload.pop();

        // A frame of kind 1 holds a method, and one of kind 3 a body.
        let mut peer = peer.lock().unwrap();
        match (kind, peer.tags.get(&channel)) {
            (1, _) => peer.answer(channel, &payload),
            (3, Some(&tag)) => drop(published.send(Published { row: payload[0], channel, tag })),
            _ => {}
        }
    }
}

/// A session with one worker, and its broker.
pub(crate) struct Link {
    pub(crate) session: Session,
    peer: Arc<Mutex<Peer>>,
    published: Receiver<Published>,
    results: Vec<String>,
    _watchdog: mpsc::Sender<()>,
}

impl Link {
    /// Opens a connection on which nothing has been published yet.
    pub(crate) fn fresh(configure: impl FnOnce(&mut Settings)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = Settings { workers: 1, is_window_given: true, ..Settings::defaults() };
        config.amqp_url = Secret::new(format!("amqp://guest:guest@{}", listener.local_addr().unwrap()));
        (config.open_timeout, config.publish_timeout) = (DEADLINE, TIMEOUT);
        configure(&mut config);

        let (sender, published) = unbounded();
        let accepting = thread::spawn(move || {
            let (socket, _) = listener.accept().unwrap();
            socket.set_nodelay(true).unwrap();
            let reader = socket.try_clone().unwrap();
            let peer = Arc::new(Mutex::new(Peer { socket, tags: HashMap::new(), refusals: HashMap::new() }));
            let served = Arc::clone(&peer);
            thread::spawn(move || serve(reader, &served, &sender));
            peer
        });
        let _watchdog = watchdog::start(4 * DEADLINE);
        let session = Session::with(&config).unwrap();
        Self { session, peer: accepting.join().unwrap(), published, results: Vec::new(), _watchdog }
    }

    /// Opens a connection and confirms its first message, after which the session sends whole windows.
    pub(crate) fn open(configure: impl FnOnce(&mut Settings)) -> Self {
        let mut link = Self::fresh(configure);
        link.publish(vec![job(0)]);
        link.confirm(0);
        link
    }

    /// Submits jobs until the session takes them, as a relay does while it holds their claim.
    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) {
        while let Some(returned) = self.session.publish(jobs) {
            jobs = returned;
        }
    }

    pub(crate) fn peer(&self) -> MutexGuard<'_, Peer> {
        self.peer.lock().unwrap()
    }

    /// Lets the session work for `duration`, and collects its results.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        while let Some(result) = self.session.receive(until) {
            self.results.push(describe(result));
        }
    }

    /// Lets the session work until `is_reached` is true.
    #[track_caller]
    pub(crate) fn run_until(&mut self, is_reached: impl Fn(&mut Self) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !is_reached(self) {
            assert!(Instant::now() < deadline, "waited in vain, with the results {:?}", self.results);
            self.run_for(Duration::from_millis(2));
        }
    }

    /// Waits for the next message.
    #[track_caller]
    pub(crate) fn next_message(&mut self) -> Published {
        self.run_until(|link| !link.published.is_empty());
        self.published.recv().unwrap()
    }

    /// Waits for the next message without running the session, so that the workers' reports stay unread.
    #[track_caller]
    pub(crate) fn next_message_unattended(&self) -> Published {
        self.published.recv_timeout(DEADLINE).unwrap()
    }

    /// Waits for the next message, which must be that of `row`.
    #[track_caller]
    pub(crate) fn expect_message(&mut self, row: u8) -> Published {
        let message = self.next_message();
        assert_eq!(message.row, row);
        message
    }

    /// Waits for the message of `row`, acks it, and waits for its outcome.
    #[track_caller]
    pub(crate) fn confirm(&mut self, row: u8) -> Published {
        let message = self.expect_message(row);
        self.peer().ack(message);
        self.expect_results(&[&format!("{row} Confirmed")]);
        message
    }

    /// Waits for the session's next results, which may come in any order. `expected` lists them by row.
    #[track_caller]
    pub(crate) fn expect_results(&mut self, expected: &[&str]) {
        self.run_until(|link| link.results.len() >= expected.len());
        self.results.sort();
        assert_eq!(std::mem::take(&mut self.results), expected);
    }
}

/// Describes a result by its row and the name of its most specific cause, such as `1 Confirmed` or `2 Denied`.
fn describe(result: JobResult) -> String {
    let text = match result {
        JobResult::Outcome(id, outcome) => match (&outcome, outcome.reason()) {
            (Outcome::Unknown { why, .. }, _) => format!("{} {why:?}", id.row),
            (_, Some(reason)) => format!("{} {reason:?}", id.row),
            _ => format!("{} {outcome:?}", id.row),
        },
        JobResult::Late(id, _) => format!("{} Late", id.row),
        JobResult::ProbeEnded(id, _) => format!("{} ProbeEnded", id.row),
    };
    text.split('(').next().unwrap().into()
}
