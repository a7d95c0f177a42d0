//! Scenarios that run a relay of any release on a stored table, on the original table of nine columns, or with the
//! configuration of a snapshot.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::messages;
use super::releases::{snapshot, stored, world};
use crate::harness::{ExchangeType, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

/// The rows that the first run publishes.
const LEAVE: [&str; 6] =
    ["resent", "unconfirmed", "unconfirmed thrice", "waiting", "with a deadline", "written by hand"];

/// The other rows, with their status after the first run.
const STAY: [(&str, &str); 7] = [
    ("published", "PUBLISHED"),
    ("dead", "DEAD"),
    ("behind the dead one", "WAITING"),
    ("scheduled", "WAITING"),
    ("failed", "FAILED"),
    ("skipped", "SKIPPED"),
    ("expired", "EXPIRED"),
];

/// The original table of nine columns, with a row of each kind. Each event id names the row's expected outcome.
const ORIGINAL: &str = "
    create table event_outbox (
        id bigserial primary key, event_id varchar(26) not null unique, event_type varchar(100) not null,
        payload text not null, status varchar(20) not null default 'WAITING',
        created_at timestamptz not null default now(), last_retried_at timestamptz, expired_at timestamptz,
        fail_count integer not null default 0);
    insert into event_outbox (event_id, event_type, payload, status, created_at, expired_at, fail_count) values
        ('was sent', 't', '{}', 'PUBLISHED', now() - interval '1 day', null, 0),
        ('leaves', 't', '{}', 'WAITING', now() - interval '1 hour', null, 0),
        ('leaves in time', 't', '{}', 'WAITING', now() - interval '1 hour', now() + interval '1 day', 0),
        ('leaves late', 't', '{}', 'FAILED', now() - interval '1 hour', null, 2),
        ('is over', 't', '{}', 'WAITING', now() - interval '1 hour', now() - interval '1 minute', 0),
        ('is given up', 't', '{}', 'FAILED', now() - interval '1 hour', null, 3)";

/// An outbox, and the relay that works on it.
pub struct Scene<'a> {
    pub world: World,
    pub relay: &'a Path,
    /// The event id of each row, by the row's description.
    pub rows: BTreeMap<String, String>,
}

impl Scene<'_> {
    /// An empty database.
    pub fn empty() -> Scene<'static> {
        Scene { world: world(), relay: Path::new(OUTBOXD), rows: BTreeMap::new() }
    }

    /// A stored table, just restored.
    pub fn restored(table: &str) -> Scene<'static> {
        let world = world();
        // The file sets the search path, so it runs in a separate session.
        world.database.connect().batch_execute(&stored(table)).unwrap();
        world.broker.declare_queue("t", &[]);
        // One event is refused, and must not become due again during a test on a busy machine.
        world.configure("min_age = '0s'\nbackoff_base = '1h'\nbackoff_max = '1h'");
        Scene {
            world,
            relay: Path::new(OUTBOXD),
            rows: serde_json::from_str(&stored("tables/table-v1.json")).unwrap(),
        }
    }

    /// The table of the pattern's original description, with rows that an older application wrote.
    fn original() -> Scene<'static> {
        let world = world();
        world.database.connect().batch_execute(ORIGINAL).unwrap();
        world.broker.declare_queue("t", &[]);
        world.configure("min_age = \"0s\"");
        Scene { world, relay: Path::new(OUTBOXD), rows: BTreeMap::new() }
    }

    pub fn run(&self, arguments: &[&str], code: i32) -> String {
        let environment = self.world.env();
        let arguments = [arguments, &["--config", self.world.config_path()]].concat();
        let output = Proc::run(self.relay, &arguments, &environment, DEADLINE);
        assert_eq!(output.code, Some(code), "{:?} {arguments:?}: {output:?}", self.relay);
        output.stdout
    }

    pub fn after_init(self) -> Self {
        self.run(&["init", "--notify"], 0);
        self.run(&["init", "--inbox"], 0);
        self
    }

    pub fn json(&self, arguments: &[&str], code: i32) -> Value {
        serde_json::from_str(&self.run(&[arguments, &["--json"]].concat(), code)).unwrap()
    }

    fn status(&self, event_id: &str) -> String {
        self.json(&["show", event_id], 0)["status"].as_str().unwrap().into()
    }

    /// Asserts that `status`, `check`, `once`, `skip`, `enqueue` and `purge` give the expected results on a stored
    /// table.
    pub fn opens_whole(&mut self) {
        let counts = &self.json(&["status"], 0)["counts"];
        let counts =
            ["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"].map(|it| counts[it].as_u64());
        assert_eq!(counts, [7, 3, 1, 1, 1, 1].map(Some));
        // One event type has no queue, which is intended. Before `init`, nothing keeps the order in the first formats.
        let check = self.json(&["check"], 78);
        let findings = check["findings"].as_array().unwrap().iter();
        let errors: Vec<&Value> =
            findings.filter(|it| it["state"] == "error").map(|it| &it["item"]).collect();
        let sql = "select prosrc not like '%advisory%' and to_regproc('outbox_order_at_commit') is null
            from pg_proc where proname = 'outbox_append'";
        let needs_init: bool = self.world.client.query_one(sql, &[]).unwrap().get(0);
        assert_eq!(errors, if needs_init { &["order", "route"][..] } else { &["route"] }, "{check:#}");

        // The exit code is 75 because the retried event is unroutable again.
        assert_eq!(self.json(&["once"], 75)["published"], LEAVE.len());
        for (row, status) in LEAVE.map(|row| (row, "PUBLISHED")).into_iter().chain(STAY) {
            assert_eq!(self.status(&self.rows[row]), status, "{row}");
        }
        let mut arrived = self.world.arrivals("t");
        let mut sent = LEAVE.map(|row| self.rows[row].clone());
        arrived.sort();
        sent.sort();
        assert_eq!(arrived, sent);

        self.run(&["skip", "--id", &self.rows["dead"]], 0);
        self.run(&["once"], 0);
        assert_eq!(self.world.arrivals("t"), [self.rows["behind the dead one"].as_str()]);
        let new = self.run(&["enqueue", "t", "{}"], 0);
        self.run(&["once"], 0);
        assert_eq!(self.world.arrivals("t"), [new.trim_end()]);
        self.run(&["purge", "--older-than", "0s"], 0);
        assert_eq!(self.world.published(), 0);
    }

    /// Runs the configuration file of the snapshot `sources` on its sources. The outbox must be there, and empty.
    pub fn relays_as_configured(&mut self) {
        const MESSAGES: &str = "sources/messages.json";
        self.world.configure(&snapshot("sources/outboxd.toml"));
        self.world.sql(&snapshot("sources/sources.sql"));
        messages::declare_queues(&self.world, MESSAGES);
        self.world.broker.bind("billing", "amq.topic", "order.#");

        self.run(&["once"], 0);
        messages::assert_arrived(&self.world, MESSAGES);
        assert_eq!(["PUBLISHED", "WAITING", "EXPIRED"].map(|it| self.world.count(it)), [5, 1, 1]);
        let pending = "select id from outbox_messages where processed_at is null \
            union all select id::text from tenant_a.outbox union all select id::text from tenant_b.outbox";
        assert_eq!(self.world.client.query(pending, &[]).unwrap().len(), 0);
    }

    /// Runs the configuration file of the snapshot `exchanges` on its events. The outbox must be there, and empty.
    pub fn declares_previews_and_sends(&mut self) {
        const MESSAGES: &str = "exchanges/messages.json";
        self.world.configure(&snapshot("exchanges/outboxd.toml"));
        self.run(&["once"], 0);
        for (exchange, kind, binding_key) in [
            ("topic", ExchangeType::Topic, "order.#"),
            ("direct", ExchangeType::Direct, "invoice.sent"),
            ("fanout", ExchangeType::Fanout, ""),
            ("headers", ExchangeType::Headers, ""),
        ] {
            self.bind_to_declared(exchange, kind, binding_key);
        }

        self.world.sql(&snapshot("exchanges/events.sql"));
        let dry_run = serde_json::from_str(&snapshot("exchanges/dry-run.json")).unwrap();
        assert_has_fields(&self.json(&["once", "--dry-run", "--payload"], 0), &dry_run, "the dry run");

        // The exit code is 75 because one event is refused and one is DEAD.
        self.run(&["once"], 75);
        messages::assert_arrived(&self.world, MESSAGES);
        let binary = Vec::from_iter(self.world.broker.drain_ready("headers").into_iter().map(|it| it.body));
        assert_eq!(binary, [[0xff, 0x00, 0xfe]]);
        self.bind_to_declared("named-by-a-row", ExchangeType::Fanout, "");
        assert_eq!(["PUBLISHED", "FAILED", "DEAD", "EXPIRED"].map(|it| self.world.count(it)), [6, 1, 1, 1]);
    }

    /// Binds a queue of the exchange's name, and expects the exchange to exist, to be durable and to have this type.
    fn bind_to_declared(&self, exchange: &str, kind: ExchangeType, binding_key: &str) {
        self.world.broker.declare_queue(exchange, &[]);
        self.world.broker.bind(exchange, exchange, binding_key);
        // The broker refuses a declaration that differs from the existing exchange.
        self.world.broker.declare_exchange(exchange, kind);
    }

    /// Runs the sources that give no event ids. The outbox must be there, and empty.
    pub fn derives_event_ids(&mut self) {
        self.world.configure(&stored("event-ids/outboxd.toml"));
        self.world.sql(&stored("event-ids/sources.sql"));
        self.world.broker.declare_queue("t", &[]);
        let rows = self.world.client.query(&stored("event-ids/expected.sql"), &[]).unwrap();
        let mut expected: Vec<String> = rows.iter().map(|row| row.get("event_id")).collect();
        assert_eq!(expected.len(), 7);

        self.run(&["once"], 0);
        let mut arrived = self.world.arrivals("t");
        arrived.sort();
        expected.sort();
        assert_eq!(arrived, expected);
    }
}

/// Expects each field of `promised` in `found`, with the same value. A document may gain fields, but the properties and the
/// headers of a message may not, because consumers receive them.
pub fn assert_has_fields(found: &Value, promised: &Value, path: &str) {
    let is_sent = path.ends_with(".properties") || path.ends_with(".headers");
    match (found, promised) {
        (Value::Object(found), Value::Object(promised)) if !is_sent => {
            for (name, promised) in promised {
                let found = found.get(name).unwrap_or_else(|| panic!("{path}.{name} is gone"));
                assert_has_fields(found, promised, &format!("{path}.{name}"));
            }
        }
        (Value::Array(found), Value::Array(promised)) if found.len() == promised.len() => {
            for (index, (found, promised)) in found.iter().zip(promised).enumerate() {
                assert_has_fields(found, promised, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(found, promised, "{path}"),
    }
}

pub fn works_on_an_original_table_after_init(relay: &Path) {
    let mut scene = Scene::original();
    scene.run(&["once"], 78);
    assert_eq!(["WAITING", "FAILED", "PUBLISHED"].map(|it| scene.world.count(it)), [3, 2, 1]);
    scene.run(&["init", "--notify"], 0);
    scene.relay = relay;
    // The exit code is 75 because one event becomes DEAD.
    scene.run(&["once"], 75);
    let sql = "select event_id::text, status::text from event_outbox order by id";
    let rows = scene.world.client.query(sql, &[]).unwrap();
    let rows: Vec<(&str, &str)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    let expected = [
        ("was sent", "PUBLISHED"),
        ("leaves", "PUBLISHED"),
        ("leaves in time", "PUBLISHED"),
        ("leaves late", "PUBLISHED"),
        ("is over", "EXPIRED"),
        ("is given up", "DEAD"),
    ];
    assert_eq!(rows, expected, "{}", relay.display());
    assert_eq!(scene.world.arrivals("t").len(), 3);
}
