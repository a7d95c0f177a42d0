//! The consumers' inbox, and what `outboxd audit` makes of it.
//!
//! It is on a server that no fault strikes, so consumers keep noting arrivals while the outbox's database is down.

use postgres::Client;
use serde_json::Value;

use crate::fleet::Fleet;
use crate::harness::{Database, Postgres, PostgresOptions};
use crate::ledger::{Audit, Millis, Receipt};
use crate::setting::{OPERATOR, STALLING};

pub struct Inbox {
    pub database: Database,
    _server: Postgres,
}

impl Inbox {
    pub fn start() -> Inbox {
        let server = Postgres::start(&PostgresOptions::default());
        let database = server.database();
        database.connect().batch_execute(outboxd::inbox::schema_sql()).expect("an inbox");
        Inbox { database, _server: server }
    }

    /// Runs `outboxd audit` for the consumer of a queue, which has the queue's name.
    pub fn audit(&self, fleet: &Fleet<'_>, consumer: &str) -> Audit {
        let (url, types) = (self.database.url.as_str(), format!("{consumer}*"));
        let mut words = vec![
            "audit",
            "--consumer",
            consumer,
            "--inbox-url",
            url,
            "--type",
            &types,
            "--grace",
            "0s",
            "--json",
        ];
        // This consumer's routing keys differ for each order, so its types do not decide where an event goes.
        if consumer == STALLING {
            words.extend(["--routing-key", "#"]);
        }
        let output = fleet.command(OPERATOR, &words);
        // An audit that failed has counted nothing, and the checker says so.
        let said: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let count = |name: &str| said[name].as_u64().unwrap_or_default() as usize;
        let missing = said["events"].as_array().into_iter().flatten();
        let began = "select coalesce(1000 * extract(epoch from min(received_at)), 0)::bigint \
            from event_inbox where consumer = $1";
        let began: i64 = self.database.connect().query_one(began, &[&consumer]).expect(began).get(0);
        Audit {
            consumer: consumer.into(),
            inbox_began: began as Millis,
            missing: missing.map(|event| event["event_id"].as_str().unwrap_or_default().into()).collect(),
            not_known: count("not_known"),
            undecided: count("undecided"),
            handled: count("handled"),
            code: output.code,
        }
    }
}

/// Notes these messages as handled, except those that are dropped on purpose.
pub fn handle(client: &mut Client, receipts: &[Receipt]) {
    let mut transaction = client.transaction().expect("the inbox's server");
    for receipt in receipts.iter().filter(|receipt| !receipt.is_dropped()) {
        outboxd::inbox::first_time(&mut transaction, &receipt.queue, &receipt.event_id)
            .expect("an inbox row");
    }
    transaction.commit().expect("the inbox's server");
}
