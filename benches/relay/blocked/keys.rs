//! What do blocked keys cost the database, and how long do they make other events wait?

use std::thread;
use std::time::Duration;

use super::healthy::{Key, Writer};
use super::{statements, stop};
use crate::floor;
use crate::harness::{AmqpValue, Proc};
use crate::process::server_cpu_seconds;
use crate::rounds::scaled;
use crate::table::{Table, count, number};
use crate::world::{Events, World};

/// The queue that refuses every message, and the type of the blocked events.
const FULL: &str = "full";

/// A new relay reads the blocked rows twice. It gets this long for that, and that cost is measured apart.
const FIRST_PASS: Duration = Duration::from_secs(12);

/// The database's load is watched for this long in each case.
const WATCHED_SECONDS: usize = 10;

const EVENTS_PER_KEY: usize = 3;

/// Returns the events of so many keys. The caller says what blocks the first of each, where `n % 3` is 0.
fn blocked_keys(keys: usize) -> Events {
    Events::new(keys * EVENTS_PER_KEY)
        .of_type(FULL)
        .keys("'order-' || n / 3")
        .with("fail_count", "(n % 3 = 0)::int")
        .with("last_retried_at", "case n % 3 when 0 then clock_timestamp() - interval '5 minutes' end")
}

fn failed_keys(keys: usize) -> Events {
    blocked_keys(keys).with("status", "case n % 3 when 0 then 'FAILED' else 'WAITING' end")
}

/// The back-offs of these keys outlast the measurement.
fn keys_backing_off(keys: usize) -> Events {
    failed_keys(keys).with("available_at", "case n % 3 when 0 then now() + interval '1 day' end")
}

fn one_key_backing_off(events: usize) -> Events {
    Events::new(events)
        .of_type(FULL)
        .keys("'busy'")
        .with("status", "case n when 0 then 'FAILED' else 'WAITING' end")
        .with("fail_count", "(n = 0)::int")
        .with("last_retried_at", "case n when 0 then now() end")
        .with("available_at", "case n when 0 then now() + interval '1 day' end")
}

pub fn idle(world: &World) -> Table {
    let mut table = Table::new(
        &format!(
            "Nothing can be published, because the first event of each key backs off. Where there are many keys, each \
             has {EVENTS_PER_KEY} events.\n\
             Pages are read from the cache or the disk, and include those of indexes. \"Tables\" are the pages read over \
             the size of the table.\n\
             A new relay reads the blocked rows twice. \"The start\" is its first {FIRST_PASS:?}, and all other figures \
             beside blocked keys begin after that. One round of {:?}.",
            watched()
        ),
        &[
            "backlog",
            "`interval`",
            "the table, pages",
            "the start, tables",
            "the start, PostgreSQL's CPU in s",
            "tables/s",
            "PostgreSQL, % of a core",
        ],
    );
    let (many_keys, one_key) = (keys_backing_off(33_000), one_key_backing_off(1_000_000));
    let cases = [
        (keys_label(&many_keys), many_keys),
        (format!("{} events of one key", count(one_key.count)), one_key),
    ];
    for (name, backlog) in cases {
        let size = fill(world, &backlog);
        for interval in ["1s", "100ms"] {
            let (cpu_at_start, mut relay) = (server_cpu_seconds(world.postgres), None);
            let start = statements::during(world, || {
                relay = Some(past_first_pass(world, &["--interval", interval, "--min-age", "0s"]));
            });
            let cpu_before = server_cpu_seconds(world.postgres);
            let counts = statements::during(world, || thread::sleep(watched()));
            let percent = (server_cpu_seconds(world.postgres) - cpu_before) * 100.0 / counts.seconds;
            stop(relay.unwrap());

            let tables = counts.pages / size / counts.seconds;
            table.row(
                &name,
                &[
                    interval.into(),
                    count(size as usize),
                    number(start.pages / size),
                    number(cpu_before - cpu_at_start),
                    number(tables),
                    number(percent),
                ],
            );
            floor::at_most("the percentage of a core", percent, 8.0);
            if interval == "1s" {
                floor::at_most("the number of tables a second", tables, 1.0);
            }
        }
    }
    table
}

pub fn dead(world: &World) -> Table {
    let events = scaled(30);
    let mut table = Table::new(
        &format!(
            "The first event of each key is DEAD. `run --listen` publishes {events} new events of other keys, one by one."
        ),
        &["backlog", "the table, pages", "a new event, pages"],
    );
    let backlog = blocked_keys(3_000).with("status", "case n % 3 when 0 then 'DEAD' else 'WAITING' end");
    let size = fill(world, &backlog);
    world.notify(true);
    let relay = past_first_pass(world, &["--listen"]);
    let mut writer = Writer::new(world, Key::Own);
    let counts = statements::during(world, || writer.write_one_by_one(events));
    stop(relay);

    let pages = counts.pages / events as f64;
    table.row(&keys_label(&backlog), &[count(size as usize), number(pages)]);
    floor::at_most("the number of pages", pages, 2000.0);
    table
}

pub fn full_queue(world: &World) -> Table {
    let events = scaled(10);
    let mut table = Table::new(
        &format!(
            "The keys wait for a full queue, and their back-offs end one after the other.\n\
             `run --listen` publishes {events} new events of another queue, one by one, and is watched for {:?} more.",
            watched()
        ),
        &["backlog", "the table, pages", "events tried again", "tables/s"],
    );
    let broker = world.servers.broker();
    let overflow = ("x-overflow", AmqpValue::LongString("reject-publish".into()));
    broker.declare_queue(FULL, &[("x-max-length", AmqpValue::LongInt(0)), overflow]);
    // The back-offs end at about the rate that the default `backoff_max` leads to in a long incident.
    let due = "case n % 3 when 0 then clock_timestamp() + random() * interval '450 seconds' end";
    let backlog = failed_keys(33_000).with("available_at", due);
    let size = fill(world, &backlog);
    world.notify(true);
    let relay = past_first_pass(world, &["--listen"]);
    let mut writer = Writer::new(world, Key::Own);
    let began = world.number("extract(epoch from clock_timestamp())");
    let counts = statements::during(world, || {
        writer.write_one_by_one(events);
        thread::sleep(watched());
    });
    stop(relay);
    broker.delete_queue(FULL);

    let tried = world.number(&format!(
        "select count(*) from event_outbox where event_type = '{FULL}' and last_retried_at > to_timestamp({began})"
    ));
    let tables = counts.pages / size / counts.seconds;
    table.row(&keys_label(&backlog), &[count(size as usize), count(tried as usize), number(tables)]);
    floor::at_most("the number of tables a second", tables, 2.0);
    // A relay that tried no event again would meet the other floor by doing nothing.
    floor::at_least("the number of events tried again", tried, 1.0);
    table
}

pub fn longest_wait(world: &World) -> Table {
    const INTERVAL: Duration = Duration::from_secs(1);
    const PER_SECOND: u32 = 10;
    // The writing lasts long, because a relay seldom repeats a slow search, and a short time would miss it.
    const WRITING_SECONDS: usize = 45;
    let events = scaled(WRITING_SECONDS * PER_SECOND as usize);
    let mut table = Table::new(
        &format!(
            "The first event of each key backs off. `run --interval {INTERVAL:?} --min-age 0s` gets {events} new events \
             of other keys, {PER_SECOND} a second.\n\
             A wait is the time from writing to PUBLISHED."
        ),
        &["backlog", "longest wait, s", "beyond the interval, s"],
    );
    let backlog = keys_backing_off(330_000);
    fill(world, &backlog);
    let relay = past_first_pass(world, &["--interval", &format!("{INTERVAL:?}"), "--min-age", "0s"]);
    let mut writer = Writer::new(world, Key::Own);
    writer.write_at_rate(events, PER_SECOND);
    let longest = writer.longest_wait_seconds();
    stop(relay);

    let beyond = (longest - INTERVAL.as_secs_f64()).max(0.0);
    table.row(&keys_label(&backlog), &[number(longest), number(beyond)]);
    floor::at_most("the wait beyond the interval", beyond, 1.5);
    table
}

fn watched() -> Duration {
    Duration::from_secs(scaled(WATCHED_SECONDS) as u64)
}

fn keys_label(backlog: &Events) -> String {
    format!("{} keys", count(backlog.count / EVENTS_PER_KEY))
}

/// Leaves only the backlog in an outbox that does not notify, and returns the pages of the table.
fn fill(world: &World, backlog: &Events) -> f64 {
    world.notify(false);
    world.fill(backlog);
    world.number("pg_relation_size('event_outbox') / current_setting('block_size')::int")
}

/// Starts `outboxd run`, and returns once it has had its time for the first pass and has published an event.
fn past_first_pass(world: &World, flags: &[&str]) -> Proc {
    let relay = world.outboxd(&[&["run"], flags].concat());
    thread::sleep(FIRST_PASS);
    Writer::new(world, Key::Own).write_one_by_one(1);
    relay
}
