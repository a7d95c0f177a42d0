//! The fixture of the audit and replay tests: an outbox, and a consumer `billing` with its queue and inbox.

use outboxd::{Outbox, inbox};
use serde_json::Value;

use crate::harness::{Message, Output, Proc};
use crate::world::{DEADLINE, World, start_shell};

pub const AUDIT: &str = "outboxd audit --consumer billing --grace 0s";
pub const REPLAY: &str = "outboxd replay --to $QUEUE";

/// Without a route, the shop's events go to the queue that is named after their type. Replays go to another queue.
pub const QUEUE: &str = "[[queue]]\nname = 'order.paid'\nconsumer = 'billing'\ndeclare = false";

pub struct Shop {
    pub world: World,
    pub queue: String,
}

impl Shop {
    pub fn new() -> Shop {
        Shop::on(World::new())
    }

    pub fn on(mut world: World) -> Shop {
        world.sql(inbox::schema_sql());
        world.configure(QUEUE);
        Shop { queue: world.queue(), world }
    }

    /// Returns a handle for the library's audit, which knows the consumer's queue.
    pub fn outbox(&self) -> Outbox {
        Outbox::with(&self.world.builder().toml(QUEUE).unwrap().build().unwrap())
    }

    /// Returns a shop with rows 1 to `count`, whose event ids are `e1` and so on. They were published an hour ago.
    pub fn with(count: i64) -> Shop {
        let mut shop = Shop::new();
        shop.add(1, count);
        shop
    }

    pub fn add(&mut self, first: i64, last: i64) {
        self.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, status, created_at, published_at) \
             select 'e' || n, 'order.paid', n, 'PUBLISHED', now() - interval '1 hour', now() - interval '1 hour' \
             from generate_series({first}, {last}) as n"
        ));
    }

    pub fn sql(&mut self, sql: &str) {
        self.world.sql(sql);
    }

    pub fn set(&mut self, change: &str) {
        self.sql(&format!("update event_outbox set {change}"));
    }

    pub fn text(&mut self, sql: &str) -> String {
        self.world.client.query_one(&format!("select ({sql})::text"), &[]).unwrap().get(0)
    }

    /// Writes inbox rows for the events that meet this condition.
    pub fn handled(&mut self, condition: &str) {
        self.sql(&format!("insert into event_inbox select 'billing', event_id from event_outbox where {condition} order by id"));
    }

    /// Handles messages as a consumer does, and returns the ids of those that were new.
    pub fn handle(&mut self, messages: &[Message]) -> Vec<String> {
        let mut tx = self.world.client.transaction().unwrap();
        let new = messages.iter().filter(|it| inbox::first_time(&mut tx, "billing", it.id()).unwrap());
        let new = new.map(|it| it.id().to_owned()).collect();
        tx.commit().unwrap();
        new
    }

    pub fn take(&self) -> Vec<Message> {
        self.world.broker.drain_ready(&self.queue)
    }

    pub fn arrivals(&self) -> Vec<String> {
        self.world.arrivals(&self.queue)
    }

    /// Starts a shell command line.
    pub fn start(&self, line: &str) -> Proc {
        let environment = [
            ("DATABASE_URL", self.world.database.url.as_str()),
            ("AMQP_URL", &self.world.amqp_url),
            ("OUTBOXD_CONFIG", self.world.config_path()),
            ("QUEUE", &self.queue),
        ];
        start_shell("bash", &["-c", line], &environment)
    }

    #[track_caller]
    pub fn run(&self, code: i32, line: &str) -> Output {
        let output = self.start(line).wait(DEADLINE);
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
        output
    }

    #[track_caller]
    pub fn says(&self, code: i32, line: &str, words: &[&str]) -> String {
        let output = self.run(code, line);
        let said = output.stdout + &output.stderr;
        assert!(words.iter().all(|it| said.contains(it)), "{line}: expected {words:?} in: {said}");
        said
    }

    /// Runs the command line with `--json`, and expects these fields in its output.
    #[track_caller]
    pub fn json(&self, code: i32, line: &str, expected: Value) -> Value {
        let document: Value =
            serde_json::from_str(&self.run(code, &format!("{line} --json")).stdout).unwrap();
        for (name, value) in expected.as_object().unwrap() {
            assert_eq!(document.get(name), Some(value), "{line}: {name}");
        }
        document
    }
}

/// Returns the command line that pipes the audit into a replay.
pub fn pipe() -> String {
    format!("{AUDIT} --json | {REPLAY} --ids -")
}

pub fn named(rows: impl IntoIterator<Item = i64>) -> Vec<String> {
    rows.into_iter().map(|n| format!("e{n}")).collect()
}

/// Returns the event ids that an audit lists.
pub fn missing(audit: Value) -> Vec<String> {
    audit["events"].as_array().unwrap().iter().map(|it| it["event_id"].as_str().unwrap().into()).collect()
}
