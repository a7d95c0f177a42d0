//! Keeps `docs/poll.sql` equal to the statements that a relay sends, which this test reads from the server's log.

use std::collections::HashMap;
use std::{env, fs};

use super::ordinary_day::{Day, LIST, LOCK, SEARCH};
use super::sql_texts::STATEMENTS;
use crate::harness::{Pooler, Proc, wait_until};
use crate::world::DEADLINE;

const PATH: &str = "docs/poll.sql";

const HEAD: &str = "\
-- The statements of an ordinary poll, as PostgreSQL gets them from a relay on a table that `outboxd init` has made.
-- Each paragraph is one round trip. This file is for reading; `make poll-sql` writes it, and sql/claim.sql explains it.
--
-- On a direct connection, the relay prepares the statements that it repeats. From PostgreSQL 17 on, a claim also sets
-- transaction_timeout to 0. Left out are the checks of a new session, the write probe, and the statements that keep a
-- long claim open.
";

/// A line with the values of a statement's parameters begins with this text. Such lines differ from run to run.
const EXAMPLE: &str = "-- For example: ";

/// The texts of a transaction's round trips.
type Transaction = Vec<String>;

#[test]
fn the_manual_has_the_statements_that_a_poll_sends() {
    let mut day = Day::new();
    // Behind a pooler nothing is prepared, so the log has each statement's whole text.
    let pooler = Pooler::to(day.server.port(), &[]);
    day.world.database.url = pooler.url(&day.world.database.name);
    let relay = day.start();

    let idle = claim(&mut day, &relay, 0, "null", |text| !text.contains(LOCK));
    let mut few = claim(&mut day, &relay, 3, "null", |text| has_settle(text) && !text.contains(SEARCH));
    let mut many =
        claim(&mut day, &relay, 64, "'order-' || n % 3", |text| has_settle(text) && text.contains(SEARCH));
    let settle = split_off_settle(&mut few);
    split_off_settle(&mut many);

    let mut sent = HEAD.to_owned();
    for (title, statements) in [
        ("An idle poll finds no unfinished id, and ends.", idle),
        ("A poll that finds a few events locks them without a search.", few),
        (
            "A poll that finds many events searches. If they have ordering keys, it then checks their order.",
            many,
        ),
        ("After the broker's confirms, the settle ends either claim.", settle),
    ] {
        sent += &format!("\n\n-- ==== {title}\n\n{}\n", statements.join("\n\n"));
    }
    if without_examples(&sent) != without_examples(&fs::read_to_string(PATH).unwrap_or_default()) {
        assert!(
            env::var_os("OUTBOXD_TEST_REWRITE").is_some(),
            "the statements have changed; run: make poll-sql\n{sent}"
        );
        fs::write(PATH, sent).unwrap();
    }
}

/// Writes `count` events with the ordering key `key`, and returns a poll's first claim whose text is wanted. After a slow
/// answer the relay chooses another kind of claim, so the events may have to be written several times.
fn claim(day: &mut Day, relay: &Proc, count: i64, key: &str, is_wanted: fn(&str) -> bool) -> Transaction {
    day.begin_count();
    wait_until(&format!("the usual claim for {count} events is logged"), DEADLINE, || {
        // A relay lists the first ids only if its last poll has found little.
        let polls = day.count(LIST);
        wait_until("the relay is idle", DEADLINE, || (day.count(LIST) > polls + 1).then_some(()));
        let published = day.world.published();
        day.world.sql(&format!(
            "select outbox_append('{}', '{{}}', ordering_key => {key}) from generate_series(1, {count}) as n",
            day.queue
        ));
        day.world.wait_for_published_by(relay, published + count);
        transactions(&day.log()).into_iter().find(|it| it[0].contains(LIST) && is_wanted(&it.concat()))
    })
}

fn has_settle(text: &str) -> bool {
    text.contains("set status = 'PUBLISHED'")
}

fn split_off_settle(claim: &mut Transaction) -> Transaction {
    claim.split_off(claim.iter().position(|text| has_settle(text)).unwrap())
}

/// Returns the log's committed transactions.
fn transactions(log: &str) -> Vec<Transaction> {
    let (mut open, mut committed) = (HashMap::<String, Transaction>::new(), Vec::new());
    // The server indents an entry's further lines with a tab.
    for entry in log.replace("\n\t", "\0").lines() {
        let Some((session, entry)) = entry.split_once('[').and_then(|(_, rest)| rest.split_once("] ")) else {
            continue;
        };
        let [level, _kind, text] = entry.splitn(3, ": ").collect::<Vec<_>>()[..] else { continue };
        let text = text.replace('\0', "\n").replace("set local transaction_timeout = 0;\n", "");
        let transaction = open.entry(session.into()).or_default();
        if text.starts_with("begin") {
            transaction.clear();
        }
        match (level, transaction.last_mut()) {
            ("LOG", _) if !is_occasional(&text) => transaction.push(format!("{text};")),
            ("DETAIL", Some(statement)) => *statement += &format!("\n{EXAMPLE}{text}"),
            _ => {}
        }
        if text.ends_with("commit") {
            committed.extend(open.remove(session));
        }
    }
    committed
}

/// Returns true for the write probe, and for the statements that keep a long claim open.
fn is_occasional(text: &str) -> bool {
    let keeps_open = |name| STATEMENTS.contains(&(name, text));
    text.starts_with("savepoint") || keeps_open("claim::touch") || keeps_open("claim::blocks_migration")
}

fn without_examples(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.starts_with(EXAMPLE)).collect()
}
