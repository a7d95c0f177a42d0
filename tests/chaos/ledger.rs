//! The ledger records the attempted, committed and received events, and the faults. It is an append-only file outside
//! the systems under test, with one line of JSON per entry. Each entry is on disk before its writer continues.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// Milliseconds since 1970, by this machine's clock, which is also the servers'.
pub type Millis = u64;

/// One line of the ledger.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum Entry {
    /// An event is about to be committed, in this transaction.
    Attempt(Attempt),
    /// How a transaction ended, as far as its writer knows.
    Ended { tx: u64, outcome: Outcome, at: Millis },
    /// How long the statements of a writer's transaction took, up to its commit.
    Waited { from: Millis, to: Millis },
    /// A message came out of a queue; noted before it is acknowledged.
    Receipt(Receipt),
    /// A fault, recorded when it ended.
    Fault(Fault),
    /// A time in which the stalling queue could confirm nothing. It lies within the fault that caused it.
    Silence(Silence),
    /// What a relay's process used at a moment.
    Sample(Sample),
    /// A relay's process, noted when it had ended.
    Life(Life),
    /// How long a relay took to recover from the loss of its cluster node.
    Failover(Failover),
    /// What `outboxd audit` said when all was over.
    Audit(Audit),
    /// The event ids that `outboxd replay` then sent, in the order of their queue.
    Replayed(Vec<String>),
}

/// The audit of one consumer.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Audit {
    /// The consumer's name. The types of its events begin with this name.
    pub consumer: String,
    /// When the consumer wrote its first inbox row.
    pub inbox_began: Millis,
    /// The event ids that the audit reported as missing.
    pub missing: Vec<String>,
    pub not_known: usize,
    pub undecided: usize,
    pub handled: usize,
    pub code: Option<i32>,
}

/// One measurement of the stopwatch.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Failover {
    pub fault: String,
    /// The time without a publish. `None` if the relay did not publish again.
    pub took: Option<Millis>,
    /// The machine's load average, to tell a busy machine from a slow relay.
    pub load: String,
}

/// An event, and what its message has to be.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Attempt {
    pub tx: u64,
    pub event_id: String,
    pub fate: Fate,
    pub key: Option<String>,
    /// The version to which the transaction raised the row of the event's key, or 0 if it changed no such row.
    pub version: u64,
    /// The event's position in its transaction.
    pub n: u64,
    pub event_type: String,
    pub exchange: String,
    pub routing_key: String,
    /// The queue in which the event should arrive.
    pub queue: String,
    pub sha256: String,
    pub at: Millis,
    /// The event is scheduled for this long after `at`.
    pub due_in: Millis,
}

/// The intended outcome of an event.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// The event must arrive, and no fault may make it fail.
    Kept,
    /// The event must arrive. Its exchange is deleted at times, so it may be refused meanwhile.
    Brittle,
    /// The event must be published. Its queue is deleted at times, together with its messages.
    Volatile,
    /// The event must be published but reaches no queue. Its route accepts unroutable events.
    Nobody,
    /// The event must fail: it has no queue, no exchange or a full queue, or it exceeds `payload_max`.
    Refused,
    /// The relay must reject the event, because no message can carry it.
    Unsendable,
    /// The event is due in an hour, and an operator skips it before that.
    GivenUp,
    /// The event is already past its deadline when it is written.
    Over,
    /// The event expires soon, so it may or may not arrive.
    Brief,
}

/// How a transaction ended.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    RolledBack,
    /// The connection was lost during the commit.
    Unknown,
}

/// A message as a consumer received it.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Receipt {
    pub queue: String,
    pub event_id: String,
    pub event_type: String,
    pub exchange: String,
    pub routing_key: String,
    pub sha256: String,
    /// The ordering key, from the message's headers.
    pub key: Option<String>,
    pub n: u64,
    /// The broker marked the message as redelivered, so the relay did not cause this duplicate.
    pub redelivered: bool,
    pub at: Millis,
}

impl Receipt {
    /// Whether the consumer acknowledges the message without handling it. It does so for one event in 16, and its
    /// duplicates.
    pub fn is_dropped(&self) -> bool {
        self.sha256.starts_with('0')
    }
}

/// A fault, with its target and its times.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Fault {
    pub kind: String,
    /// The number of the relay that the fault struck, or `None` if it affected all relays.
    pub relay: Option<usize>,
    pub start: Millis,
    /// When the system had recovered from this fault.
    pub healed: Millis,
}

/// The beginning and the end of a queue's silence.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub struct Silence {
    pub from: Millis,
    pub to: Millis,
}

/// One sample of a relay's process and of its proxies.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Sample {
    pub relay: usize,
    pub pid: u32,
    pub at: Millis,
    pub rss_kib: u64,
    pub threads: u64,
    pub files: u64,
    /// The number of connections to the broker that the relay holds.
    pub broker_held: u64,
    /// The number of connections that the relay's proxies to the broker and to the database have accepted so far.
    pub broker_opened: u64,
    pub database_opened: u64,
    /// Whether all faults were over.
    pub healed: bool,
}

/// The life of a relay's process.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Life {
    pub relay: usize,
    pub pid: u32,
    pub from: Millis,
    pub to: Millis,
    pub end: End,
    /// The lines and the bytes of its log.
    pub log_lines: u64,
    pub log_bytes: u64,
}

/// How a relay's process ended.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum End {
    /// Killed on purpose.
    Killed,
    /// The process exited `took_ms` after SIGTERM, with this exit code.
    Asked { took_ms: u64, code: Option<i32> },
    /// The process was still running after `waited_ms`, and was killed.
    Stuck { waited_ms: u64 },
    /// The process exited although nobody had asked it to.
    Unasked { code: Option<i32>, signal: Option<i32> },
    /// The process was a command, such as `once`, and exited by itself.
    Done { code: Option<i32> },
}

/// The ledger's file, which all threads share.
pub struct Ledger {
    path: PathBuf,
    file: Mutex<File>,
}

impl Ledger {
    /// A new file.
    pub fn create(path: &Path) -> Ledger {
        let file = OpenOptions::new().create_new(true).append(true).open(path);
        let file = file.unwrap_or_else(|error| panic!("cannot create {}: {error}", path.display()));
        Ledger { path: path.to_owned(), file: Mutex::new(file) }
    }

    /// Appends the entries, and waits until they are on disk.
    pub fn append(&self, entries: &[Entry]) {
        let mut text = String::new();
        for entry in entries {
            text += &serde_json::to_string(entry).expect("an entry is JSON");
            text.push('\n');
        }
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let written = file.write_all(text.as_bytes());
        let file_to_sync = file.try_clone();
        // Other threads may append during the sync, which does no harm.
        drop(file);
        let written = written.and_then(|()| file_to_sync?.sync_data());
        written.unwrap_or_else(|error| panic!("the ledger cannot be written: {error}"));
    }

    /// Returns all entries so far.
    pub fn read(&self) -> Vec<Entry> {
        let text = {
            // No line is half written while the lock is held.
            let _file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
            fs::read_to_string(&self.path).expect("the ledger")
        };
        text.lines().map(|line| serde_json::from_str(line).expect("a line of the ledger")).collect()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The time now.
pub fn now() -> Millis {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as Millis)
}
