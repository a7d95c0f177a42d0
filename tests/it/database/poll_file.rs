//! Keeps `docs/poll.sql` equal to the statements that a relay sends, which this test reads from the server's log.

use std::collections::HashMap;
use std::{env, fs};

use outboxd::testing::sql::{Facts, Form, numbered};

use super::ordinary_day::{Day, IDLE, LIST, LOCK, SEARCH};
use super::sql_texts::filled;
use crate::harness::{Pooler, Proc, wait_until};
use crate::world::DEADLINE;

const PATH: &str = "docs/poll.sql";

const HEAD: &str = "\
-- The statements of an ordinary poll, as PostgreSQL gets them from a relay on a table that `outboxd init` has made.
-- Each paragraph is one round trip. This file is for reading; `make poll-sql` writes it.
--
-- Most kinds of plan are switched off, so that each query reads its own partial index even with outdated statistics.
-- An UPDATE is explained to test the privilege and to take the later update's table lock early, or DDL could deadlock.
--
-- The server gets numbered parameters. Here they have their names from sql/, and times are in seconds:
--   $min_age, $max_age, $max_failures, $payload_max   the settings with these names
--   $life_min                                         min_age and two intervals; an event with a shorter life is due at once
--   $first_id, $last_id, $span, $rows_max             the ids to look at, and how many rows to read and to lock
--   $headers_max, $share                              limits in bytes, on the headers and on a row that is fetched at once
--   $drain_age                                        how long this poll has run, so that it tries no event twice
--   $skipped, $confirmed                              rows that this relay is sending, or has sent and not yet marked
--   $keys, $locked                                    the batch's ordering keys, and the number of its rows for each
--   $ids                                              the rows whose events the broker has confirmed
--
-- On a direct connection, the relay prepares the statements that it repeats. From PostgreSQL 17 on, a claim also sets
-- transaction_timeout to 0. Left out are the checks of a new session and of the table, an UPDATE that a new relay tries and
-- rolls back, and the statements that keep a long claim open. So are metrics, retention and sources.
-- This relay has a min_age of zero. With another, a long session also bounds its search for short-lived events (sql/due.sql).
";

/// A line with the values of a statement's parameters begins with this text. Such lines differ from run to run.
const EXAMPLE: &str = "-- For example: ";

const SETTLE: &str = "set status = 'PUBLISHED'";

/// The texts of a transaction's round trips.
type Transaction = Vec<String>;

#[test]
fn the_manual_has_the_statements_that_a_poll_sends() {
    let mut day = Day::new();
    // Behind a pooler nothing is prepared, so the log has each statement's whole text.
    let pooler = Pooler::to(day.server.port(), &[]);
    day.world.database.url = pooler.url(&day.world.database.name);
    let relay = day.start();

    let (idle, first_idle) = (idle_poll(&day, false), idle_poll(&day, true));
    let mut empty = claim(&mut day, &relay, 1, "null", |text| !text.contains(LOCK));
    let mut few = claim(&mut day, &relay, 3, "null", |text| has_settle(text) && !text.contains(SEARCH));
    let mut many =
        claim(&mut day, &relay, 64, "'order-' || n % 3", |text| has_settle(text) && text.contains(SEARCH));
    let settle = split_off_settle(&mut few);
    split_off_settle(&mut many);
    let beginning = empty.remove(0);
    assert_eq!([few.remove(0), many.remove(0)], [beginning.as_str(); 2]);

    let table = Facts::of_table(&day.world.settings()).unwrap();
    let mut sent = HEAD.to_owned();
    for (title, statements) in [
        (
            "If the last poll found no unfinished event, a poll asks whether there is one now. If not, it ends.\n\
             -- The server runs the statements of one message as one transaction.",
            idle,
        ),
        (
            "The first such poll of each session also tests that the relay could write.\n\
             -- Each such poll sets jit and the time zone if the table allows duplicate or null ids, or if time_zone is set.",
            first_idle,
        ),
        (
            "A poll that expects or has found an event begins a claim. If it already knows that it has to search,\n\
             -- it leaves out the list of ids, and may ask in its place whether many events are scheduled.",
            vec![beginning],
        ),
        (
            "A claim that finds nothing to lock ends here. It has changed no event, so it need not wait for the disk.",
            empty,
        ),
        ("After a short list of ids, the claim locks the due events among them.", few),
        (
            "The claim searches instead after a long or slow list, or if the last poll has left an event in the table.\n\
             -- One blocked or young event is enough for that. Beside scheduled events, a poll first asks whether one could be due.\n\
             -- With or without a search, a claim that has locked events with ordering keys then checks their order.",
            many,
        ),
        ("After the broker's confirms, the relay marks the events and commits.", settle),
    ] {
        let statements = Vec::from_iter(statements.iter().map(|text| with_names(text, &table)));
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

/// Returns the first idle poll of a session, or a later one.
fn idle_poll(day: &Day, is_first: bool) -> Transaction {
    wait_until("an idle poll is logged", DEADLINE, || {
        transactions(&day.log())
            .into_iter()
            .find(|it| it[0].contains(IDLE) && it[0].contains("explain") == is_first)
    })
}

/// Replaces the numbers of the parameters with their names. The statement must be one that the tests of plans run.
fn with_names(sent: &str, table: &Facts) -> String {
    let Some((statement, _)) = sent.split_once(&format!(";\n{EXAMPLE}")) else { return sent.into() };
    let forms = Form::locking().into_iter().chain(["order::unfinished", "settle::published"].map(Form::of));
    let mut texts = forms.map(|form| form.text(&[table]).unwrap().sql);
    let source = texts.find(|text| numbered(text).0 == statement);
    let source = source.unwrap_or_else(|| panic!("no form has this text:\n{statement}"));

    let mut named = sent.to_owned();
    // The highest number goes first, because $1 is also the beginning of $10.
    for (index, (name, _)) in numbered(&source).1.into_iter().enumerate().rev() {
        assert!(HEAD.contains(&format!("${name}")), "the file's head does not explain ${name}");
        named = named.replace(&format!("${}", index + 1), &format!("${name}"));
    }
    named
}

/// Writes `count` events with the ordering key `key`, and returns a poll's first claim whose text is wanted. After a slow
/// answer the relay chooses another kind of claim, so the events may have to be written several times.
fn claim(day: &mut Day, relay: &Proc, count: i64, key: &str, is_wanted: fn(&str) -> bool) -> Transaction {
    day.begin_count();
    wait_until(&format!("the usual claim for {count} events is logged"), DEADLINE, || {
        // A relay lists the first ids only if its last poll has found little.
        let polls = day.count(IDLE);
        wait_until("the relay is idle", DEADLINE, || (day.count(IDLE) > polls + 1).then_some(()));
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
    text.contains(SETTLE)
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
        if text.starts_with("begin") || text.contains(IDLE) {
            transaction.clear();
        }
        match (level, transaction.last_mut()) {
            ("LOG", _) if !is_occasional(&text) => transaction.push(format!("{text};")),
            ("DETAIL", Some(statement)) => *statement += &format!("\n{EXAMPLE}{text}"),
            _ => {}
        }
        if text.ends_with("commit") || text.contains(IDLE) {
            committed.extend(open.remove(session));
        }
    }
    committed
}

/// Returns true for the test update, and for the statements that keep a long claim open.
fn is_occasional(text: &str) -> bool {
    let keeps_open = |name| filled(name, &[]) == text;
    text.starts_with("savepoint") || keeps_open("claim::touch") || keeps_open("claim::blocks_migration")
}

fn without_examples(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.starts_with(EXAMPLE)).collect()
}
