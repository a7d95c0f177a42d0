//! Beside an old snapshot, finding a key's head reads all dead rows of that key. So a statement must look the head up
//! once for each key, and not for each row. These tests count the pages of one call.

use std::time::Duration;

use outboxd::relay::Answer;
use outboxd::{Settings, Stage1};
use postgres::Client;

use crate::harness::{Direction, Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World, init};

const KEYS: i64 = 5;
const DEAD_ROWS: i64 = 5000;
const BURST: i64 = 3000;

struct Dump {
    world: World,
    _snapshot: Client,
    _server: Postgres,
}

impl Dump {
    /// Holds a snapshot, finishes [`DEAD_ROWS`] events, and then writes the events `new1`, `new2` and so on.
    fn new() -> Self {
        let config = vec!["shared_preload_libraries = 'pg_stat_statements'".into()];
        let server = Postgres::start(&PostgresOptions { config, ..Default::default() });
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let (queue, mut snapshot) = (world.queue(), world.database.connect());
        snapshot.batch_execute("begin isolation level repeatable read; select 1").unwrap();
        let write = |prefix: &str, count: i64| {
            format!(
                "insert into event_outbox (event_id, event_type, payload, ordering_key)
                select '{prefix}' || n, '{queue}', repeat('1', 500), n % {KEYS} from generate_series(1, {count}) as n"
            )
        };
        world.sql(&write("old", DEAD_ROWS));
        world.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
        world.sql(&write("new", BURST));
        world.sql("create extension pg_stat_statements");
        Self { world, _snapshot: snapshot, _server: server }
    }

    /// Waits for the statement with these words, and asserts that it has read only a few pages for each row of the table.
    fn assert_is_cheap(&mut self, words: &str) {
        let sql = "select max((shared_blks_hit + shared_blks_read) / calls) from pg_stat_statements \
            where strpos(query, $1) > 0";
        let pages: i64 =
            wait_until(words, DEADLINE, || self.world.client.query_one(sql, &[&words]).unwrap().get(0));
        assert!(pages < 5 * (DEAD_ROWS + BURST), "{pages} pages");
    }
}

#[test]
fn the_claim_of_the_newest_rows_looks_up_each_key_once() {
    let mut dump = Dump::new();
    // Only a relay that is busy for over a second claims the newest rows.
    let proxy = dump.world.proxy_broker();
    proxy.delay(Direction::ToClient, Duration::from_millis(20));
    let _relay = dump.world.start(&["--min-age", "0s", "--batch-rows", "50"]);
    dump.assert_is_cheap("as considered");
}

#[test]
fn stage_1_looks_up_each_key_once_to_explain_the_events_that_it_left() {
    let mut dump = Dump::new();
    dump.world
        .sql(&format!("update event_outbox set status = 'DEAD' where id - {DEAD_ROWS} between 1 and {KEYS}"));
    let settings = Settings::builder(&dump.world.database.url, &dump.world.amqp_url).build().unwrap();
    let ids = Vec::from_iter((1000..2000).map(|number| format!("new{number}")));
    let answers = Stage1::start_with(settings).unwrap().publish_now(&ids, DEADLINE);
    assert_eq!(answers, vec![Answer::HeldBack; ids.len()]);
    dump.assert_is_cheap("as is_later");
}
