//! The simulated applications. Their transactions commit, roll back, or lose their connection during the commit.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use outboxd::NewEvent;
use postgres::{Client, Transaction};
use sha2::{Digest, Sha256};

use crate::dice::Dice;
use crate::harness::{Direction, Proxy};
use crate::ledger::{Attempt, Entry, Fate, Ledger, Millis, Outcome, now};
use crate::setting::{
    BRITTLE, BY_RUST, BY_SOURCE, BY_SQL, DIRECT, FULL, KEPT, KEYS, MARK, MISSING, PAYLOAD_MAX, RACING_KEYS,
    RACING_TYPES, SOURCE_KEYS, STALLING, STALLING_KEYS, TROUBLED, TROUBLED_KEYS, VOLATILE,
};
use crate::world::{World, connect};

/// The number of concurrent writers.
pub const WRITERS: u64 = 3;

type Fallible<T> = Result<T, Box<dyn Error>>;

/// One simulated application.
pub struct Writer<'a> {
    pub world: &'a World,
    pub ledger: &'a Ledger,
    pub dice: Dice,
    pub transactions: &'a AtomicU64,
    pub end: &'a AtomicBool,
    /// The longest pause between two transactions, in milliseconds.
    pub pause_ms: u64,
    /// How many events in a hundred are made to be refused.
    pub poison_percent: u64,
    pub began: Instant,
    /// How many unsendable events this writer has written that block their key until an operator skips them.
    pub heads: u64,
}

/// A writer may block keys `HEADS` times, and once more every `HEAD_SECONDS`. With more, the operator could not unblock
/// the keys during the final drain of a long run.
const HEADS: u64 = 20;
const HEAD_SECONDS: u64 = 30;

/// An event that is to be written.
struct Draft {
    fate: Fate,
    event_type: String,
    key: Option<String>,
    exchange: Option<&'static str>,
    routing_key: Option<String>,
    /// Where the message is to appear: exchange, routing key, queue.
    address: (&'static str, String, &'static str),
    headers_odd: bool,
    size: u64,
    expires_s: Option<f64>,
    available_s: Option<f64>,
}

/// A draft as it goes into the table and into the ledger.
struct Written {
    draft: Draft,
    attempt: Attempt,
    payload: String,
    headers: serde_json::Value,
}

impl Writer<'_> {
    /// Writes until `end` is set, and reconnects after any error.
    pub fn run(mut self) {
        let port = url::Url::parse(&self.world.database.url).ok().and_then(|url| url.port()).expect("a port");
        let road = Proxy::to(port);
        let url = format!(
            "postgres://postgres@127.0.0.1:{}/{}?application_name=writer",
            road.port(),
            self.world.database.name
        );
        let mut client = None;
        while !self.end.load(Ordering::Relaxed) {
            match &mut client {
                Some(open) => {
                    if self.transaction(open, &road).is_err() {
                        client = None;
                    }
                    thread::sleep(Duration::from_millis(self.dice.below(self.pause_ms)));
                }
                None => {
                    road.heal();
                    client = connect(&url).ok();
                    if client.is_none() {
                        thread::sleep(Duration::from_millis(100));
                    }
                }
            }
        }
    }

    fn transaction(&mut self, client: &mut Client, road: &Proxy) -> Fallible<()> {
        let tx = self.transactions.fetch_add(1, Ordering::Relaxed);
        let mut transaction = client.transaction()?;
        let from = now();
        let attempts = match self.dice.below(10) {
            0 | 1 => self.append_then_change(&mut transaction, tx)?,
            2 | 3 => self.change_then_insert(&mut transaction, tx, Self::source_draft)?,
            _ => self.change_then_insert(&mut transaction, tx, Self::draft)?,
        };
        let waited = Entry::Waited { from, to: now() };
        self.ledger.append(&attempts.into_iter().map(Entry::Attempt).chain([waited]).collect::<Vec<_>>());
        let outcome = match self.dice.below(100) {
            0..10 => transaction.rollback().map(|()| Outcome::RolledBack),
            chance => {
                // Some connections are cut, either before the commit is sent or before its answer arrives.
                match chance {
                    10..12 => road.cut_after(Direction::ToServer, self.dice.below(4)),
                    12..14 => road.cut_after(Direction::ToClient, 0),
                    _ => {}
                }
                transaction.commit().map(|()| Outcome::Committed)
            }
        };
        let known = *outcome.as_ref().unwrap_or(&Outcome::Unknown);
        self.ledger.append(&[Entry::Ended { tx, outcome: known, at: now() }]);
        Ok(outcome.map(drop)?)
    }

    /// Changes the row of each key and then inserts the events, as the manual advises.
    fn change_then_insert(
        &mut self,
        transaction: &mut Transaction<'_>,
        tx: u64,
        draft: fn(&mut Self) -> Draft,
    ) -> Fallible<Vec<Attempt>> {
        let count = self.dice.between(1, 6);
        let mut events: Vec<Written> = (0..count).map(|n| draft(self).written(n, tx)).collect();
        change_rows(transaction, &mut events)?;
        for event in &events {
            event.insert(transaction)?;
        }
        Ok(events.into_iter().map(|event| event.attempt).collect())
    }

    /// Appends events of several keys in any order, and changes their rows only afterwards, as an ORM may.
    ///
    /// No other kind of transaction uses these keys. One that held a row while it waited behind a migration would stall
    /// this one until PostgreSQL looks for deadlocks, and I15 would blame the relays for that wait.
    fn append_then_change(&mut self, transaction: &mut Transaction<'_>, tx: u64) -> Fallible<Vec<Attempt>> {
        let event_type = RACING_TYPES[self.dice.below(RACING_TYPES.len() as u64) as usize];
        let mut events = Vec::new();
        for _ in 0..self.dice.between(1, 2) {
            let first = events.len() as u64;
            let numbers = first..first + self.dice.between(1, 2);
            let step: Vec<Written> = numbers.map(|n| self.racing_draft(event_type).written(n, tx)).collect();
            match self.dice.below(10) {
                0 => {
                    // These events stay out of the ledger, so I2 reports any that arrives.
                    let mut savepoint = transaction.transaction()?;
                    append(&mut savepoint, event_type, &step)?;
                    savepoint.rollback()?;
                    continue;
                }
                1..4 => {
                    let mut savepoint = transaction.transaction()?;
                    append(&mut savepoint, event_type, &step)?;
                    savepoint.commit()?;
                }
                _ => append(transaction, event_type, &step)?,
            }
            events.extend(step);
        }
        // During this pause another writer can overtake this one, with higher row ids and lower versions.
        thread::sleep(Duration::from_millis(self.dice.below(self.pause_ms)));
        change_rows(transaction, &mut events)?;
        Ok(events.into_iter().map(|event| event.attempt).collect())
    }

    /// An event of a key whose writers append first.
    fn racing_draft(&mut self, event_type: &str) -> Draft {
        let draft = Draft { address: (KEPT, event_type.into(), KEPT), ..Draft::to(KEPT, Fate::Kept, 0, 100) };
        draft.of_type(event_type).of_key(format!("racing-{}", self.dice.below(RACING_KEYS)))
    }

    /// A row for the source. Most have a key.
    fn source_draft(&mut self) -> Draft {
        let key = self.dice.percent(80).then(|| format!("source-{}", self.dice.below(SOURCE_KEYS)));
        let address = (KEPT, BY_SOURCE.into(), KEPT);
        Draft { key, address, ..Draft::to(KEPT, Fate::Kept, 0, self.dice.below(5000)) }.of_type(BY_SOURCE)
    }

    fn draft(&mut self) -> Draft {
        let size = match self.dice.below(100) {
            0..90 => self.dice.between(0, 1500),
            90..99 => self.dice.between(1500, 20_000),
            _ => self.dice.between(20_000, PAYLOAD_MAX - 1000),
        };
        if self.dice.percent(self.poison_percent) {
            return self.poison(size);
        }
        let chance = self.dice.below(100);
        let (number, key) = (self.dice.below(3), self.dice.below(KEYS));
        // Some scheduled and expiring events get a key, so that they hold it back or expire while they wait.
        let some_of_key = |draft: Draft| if number == 0 { draft.of_key(format!("key-{key}")) } else { draft };
        match chance {
            0..32 => Draft::to(KEPT, Fate::Kept, number, size).of_key(format!("key-{key}")),
            32..40 => self.stalling(size),
            40..55 => Draft::to(KEPT, Fate::Kept, number, size),
            55..70 => Draft {
                event_type: DIRECT.into(),
                address: ("", DIRECT.into(), DIRECT),
                ..Draft::to(KEPT, Fate::Kept, number, size)
            },
            70..78 => Draft::to(BRITTLE, Fate::Brittle, number, size).of_key(format!("brittle-{key}")),
            78..84 => Draft::to(BRITTLE, Fate::Brittle, number, size),
            84..90 => Draft::to(VOLATILE, Fate::Volatile, number, size),
            90..92 => some_of_key(Draft {
                available_s: Some(self.dice.between(1, 3000) as f64 / 1000.0),
                ..Draft::to(KEPT, Fate::Kept, number, size)
            }),
            92..94 => Draft {
                event_type: format!("nobody.{number}"),
                ..Draft::to(KEPT, Fate::Nobody, number, size)
            },
            94..96 => Draft {
                available_s: Some(3600.0),
                ..Draft::to(KEPT, Fate::GivenUp, number, size).of_type("kept.given_up")
            },
            // Now and then a `TROUBLED` key gets an unsendable event, which blocks it until an operator skips that
            // event.
            96 if self.may_hold_back() => Draft {
                routing_key: Some("k".repeat(256)),
                ..Draft::to(KEPT, Fate::Unsendable, 0, size).of_key(self.troubled())
            },
            96..98 => Draft::to(KEPT, Fate::Kept, 0, size).of_key(self.troubled()),
            98 => some_of_key(Draft { expires_s: Some(-1.0), ..Draft::to(KEPT, Fate::Over, number, size) }),
            _ => some_of_key(Draft {
                expires_s: Some(self.dice.between(100, 3000) as f64 / 1000.0),
                ..Draft::to(KEPT, Fate::Brief, number, size)
            }),
        }
    }

    /// Returns an event for the stalling queue, or one for a healthy queue that shares its key with such events.
    fn stalling(&mut self, size: u64) -> Draft {
        let key = format!("{STALLING}-{}", self.dice.below(STALLING_KEYS));
        match self.dice.below(4) {
            0 => Draft::to(KEPT, Fate::Kept, 0, size).of_key(key),
            1 => Draft::to(STALLING, Fate::Kept, 0, size).of_key(key),
            2 => Draft::to(STALLING, Fate::Kept, 1, size),
            // With a routing key for each order, the relay cannot learn the destinations one by one.
            _ => Draft::to(STALLING, Fate::Kept, 2, size).of_order(self.dice.below(1_000_000)),
        }
    }

    fn may_hold_back(&mut self) -> bool {
        let may = self.heads < HEADS + self.began.elapsed().as_secs() / HEAD_SECONDS;
        self.heads += u64::from(may);
        may
    }

    fn troubled(&mut self) -> String {
        format!("{TROUBLED}{}", self.dice.below(TROUBLED_KEYS))
    }

    /// Returns an event that can never be delivered.
    fn poison(&mut self, size: u64) -> Draft {
        let refused = Draft::to(KEPT, Fate::Refused, 0, size);
        let unsendable = Draft::to(KEPT, Fate::Unsendable, 0, size);
        match self.dice.below(6) {
            0 => refused.of_type("unroutable.x"),
            1 => Draft { exchange: Some(MISSING), ..refused },
            2 => refused.of_type(FULL),
            3 => Draft { routing_key: Some("k".repeat(256)), ..unsendable },
            4 => Draft { size: PAYLOAD_MAX + 10, ..refused },
            _ => Draft { headers_odd: true, ..unsendable },
        }
    }
}

/// Raises the version of each key's row, and notes it in the key's events. The rows are changed in the order of their
/// keys, so that two writers cannot deadlock on them.
fn change_rows(transaction: &mut Transaction<'_>, events: &mut [Written]) -> Fallible<()> {
    let sql = "update chaos_key set version = version + 1 where key = $1 returning version";
    let keys: BTreeSet<String> = events.iter().filter_map(|event| event.attempt.key.clone()).collect();
    for key in keys {
        let version: i64 = transaction.query_one(sql, &[&key])?.get(0);
        for event in events.iter_mut().filter(|event| event.attempt.key.as_ref() == Some(&key)) {
            event.attempt.version = version as u64;
        }
    }
    Ok(())
}

/// Writes the events in the way that their type names: by the SQL function, by the library, or by inserts.
fn append(transaction: &mut Transaction<'_>, event_type: &str, events: &[Written]) -> Fallible<()> {
    match event_type {
        BY_SQL => {
            let sql = "select outbox_append($1, $2, $3, $4::text::jsonb, event_id => $5)";
            for Written { attempt, payload, headers, .. } in events {
                let Attempt { key, event_id, .. } = attempt;
                transaction.execute(sql, &[&event_type, payload, key, &headers.to_string(), event_id])?;
            }
        }
        BY_RUST => {
            let new = |Written { attempt, payload, headers, .. }: &Written| {
                NewEvent::new(event_type)
                    .event_id(&attempt.event_id)
                    .ordering_key(attempt.key.as_ref().expect("a key"))
                    .payload(payload.as_str())
                    .headers(headers.clone())
            };
            outboxd::append_all(transaction, &events.iter().map(new).collect::<Vec<_>>())?;
        }
        _ => {
            for event in events {
                event.insert(transaction)?;
            }
        }
    }
    Ok(())
}

/// Small events of one type without an ordering key, which are written at once.
pub struct Backlog {
    /// The queue has the name of its exchange.
    pub queue: &'static str,
    pub event_type: &'static str,
    pub count: u64,
    /// Whether each event has a routing key such as `order.17`, in place of its type.
    pub has_own_routing_keys: bool,
    pub ordering_key: Option<&'static str>,
}

/// Commits a backlog in transaction number `tx`.
pub fn write_backlog(client: &mut Client, ledger: &Ledger, tx: u64, backlog: &Backlog) -> Fallible<()> {
    let Backlog { queue, event_type, count, has_own_routing_keys, ordering_key } = *backlog;
    let draft = |n| {
        let address = (queue, event_type.into(), queue);
        let draft =
            Draft { address, key: ordering_key.map(Into::into), ..Draft::to(queue, Fate::Kept, 0, 0) }
                .of_type(event_type);
        if has_own_routing_keys { draft.of_order(n) } else { draft }
    };
    let mut transaction = client.transaction()?;
    let mut attempts = Vec::new();
    for n in 0..count {
        let event = draft(n).written(n, tx);
        event.insert(&mut transaction)?;
        attempts.push(Entry::Attempt(event.attempt));
    }
    ledger.append(&attempts);
    transaction.commit()?;
    ledger.append(&[Entry::Ended { tx, outcome: Outcome::Committed, at: now() }]);
    Ok(())
}

impl Draft {
    fn to(exchange: &'static str, fate: Fate, number: u64, size: u64) -> Draft {
        let event_type = format!("{exchange}.{number}");
        Draft {
            fate,
            key: None,
            exchange: None,
            routing_key: None,
            address: (exchange, event_type.clone(), exchange),
            event_type,
            headers_odd: false,
            size,
            expires_s: None,
            available_s: None,
        }
    }

    fn written(self, n: u64, tx: u64) -> Written {
        let event_id = ulid::Ulid::generate().to_string();
        let filler = "x".repeat(self.size as usize);
        let payload =
            format!("{{\"n\": {n}, \"mark\": \"{MARK}\", \"id\": \"{event_id}\", \"x\": \"{filler}\"}}");
        let headers = match self.headers_odd {
            true => serde_json::json!([1, 2]),
            false => serde_json::json!({ "n": n, "key": self.key, "mark": MARK }),
        };
        let (exchange, routing_key, queue) = &self.address;
        let attempt = Attempt {
            tx,
            event_id,
            fate: self.fate,
            key: self.key.clone(),
            version: 0,
            n,
            event_type: self.event_type.clone(),
            exchange: (*exchange).into(),
            routing_key: routing_key.clone(),
            queue: (*queue).into(),
            sha256: hex(&Sha256::digest(payload.as_bytes())),
            at: now(),
            due_in: self.available_s.map_or(0, |seconds| (seconds * 1000.0) as Millis),
        };
        Written { draft: self, attempt, payload, headers }
    }

    fn of_key(self, key: String) -> Draft {
        Draft { key: Some(key), ..self }
    }

    /// Gives the event the routing key of one order, such as `order.17`.
    fn of_order(mut self, number: u64) -> Draft {
        self.address.1 = format!("order.{number}");
        Draft { routing_key: Some(self.address.1.clone()), ..self }
    }

    fn of_type(self, event_type: &str) -> Draft {
        Draft { event_type: event_type.into(), ..self }
    }
}

impl Written {
    /// Inserts the event into the outbox, or into the source if its type says so.
    fn insert(&self, transaction: &mut Transaction<'_>) -> Fallible<()> {
        let Written { draft, attempt, payload, headers } = self;
        if draft.event_type == BY_SOURCE {
            let sql =
                "insert into chaos_source (event_id, kind, key, body, headers) values ($1, $2, $3, $4, $5)";
            transaction
                .execute(sql, &[&attempt.event_id, &BY_SOURCE, &draft.key, payload, &headers.to_string()])?;
            return Ok(());
        }
        let sql = "insert into event_outbox (event_id, event_type, payload, ordering_key, headers, exchange, \
                routing_key, expired_at, available_at) \
            values ($1, $2, $3, $4, $5::text::jsonb, $6, $7, clock_timestamp() + make_interval(secs => $8), \
                clock_timestamp() + make_interval(secs => $9))";
        transaction.execute(
            sql,
            &[
                &attempt.event_id,
                &draft.event_type,
                payload,
                &draft.key,
                &headers.to_string(),
                &draft.exchange,
                &draft.routing_key,
                &draft.expires_s,
                &draft.available_s,
            ],
        )?;
        Ok(())
    }
}

/// Formats `bytes` as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
