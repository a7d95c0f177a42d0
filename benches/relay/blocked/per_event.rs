//! What does finding an event cost the database, in the backlog of one key and in an outbox without a backlog?

use std::time::Duration;

use super::healthy::{Key, Writer};
use super::statements::{self, untracked_session};
use super::stop;
use crate::floor;
use crate::harness::{Proc, poll, wait_until};
use crate::rounds::scaled;
use crate::table::{Table, count, number};
use crate::world::{Events, SOON, World};

/// The events of one key leave one by one, so a backlog is watched for at most this long and is not drained.
const DRAINING: Duration = Duration::from_secs(10);

/// So many events are not counted, because the relay opens its connections meanwhile.
const WARM_UP: usize = 3;

const KEYS: [(&str, Key); 2] = [("with a key", Key::Own), ("without a key", Key::None)];

pub fn one_key(world: &World) -> Table {
    let events_max = scaled(15_000);
    let mut table = Table::new(
        &format!(
            "All events have one key. `run --interval 1s` is stopped after {} events or {DRAINING:?}. One round.",
            count(events_max)
        ),
        &["backlog, events", "published", "an event, pages", "over the first row"],
    );
    world.notify(false);
    let mut first_row = None;
    for size in [20_000, 400_000] {
        let backlog = Events::new(size).keys("'busy'");
        world.fill(&backlog);
        let counts = statements::during(world, || publish_the_first(world, events_max));
        let published = world.number("select count(published_at) from event_outbox");
        let pages = counts.pages / published;
        let ratio = pages / *first_row.get_or_insert(pages);
        table.row(&count(backlog.count), &[count(published as usize), number(pages), number(ratio)]);
        // The pages that a relay reads as it starts are divided among the events that the machine publishes in this
        // time. So unchanged code gives 1.45 with 15,000 events, and 2.0 with 5,400.
        floor::at_most("the ratio", ratio, 2.5);
    }
    table
}

/// Runs a relay until so many events are PUBLISHED or the time is up.
fn publish_the_first(world: &World, events: usize) {
    let mut session = untracked_session(world);
    // The events leave in the order of their ids, so one row tells how far the relay is.
    let mut published = |id: usize| {
        let sql = "select from event_outbox where id = $1 and status = 'PUBLISHED'";
        session.query_opt(sql, &[&(id as i64)]).unwrap()
    };
    let relay = world.outboxd(&["run", "--interval", "1s"]);
    wait_until("the first event is published", SOON, || published(1));
    poll(DRAINING, || published(events));
    stop(relay);
}

pub fn one_by_one(world: &World) -> Table {
    let events = scaled(40);
    let mut table = Table::new(
        &format!(
            "`run --listen` publishes {events} events, one by one. The figures are the relay's, for each event."
        ),
        &["events", "transaction blocks", "statements"],
    );
    for (name, key) in KEYS {
        let (relay, mut writer) = listening(world, key);
        let counts = statements::during(world, || writer.write_one_by_one(events));
        stop(relay);

        let transactions = counts.transactions / events as f64;
        table.row(name, &[number(transactions), number(counts.statements / events as f64)]);
        floor::at_most("the number of transactions", transactions, 1.5);
    }
    table
}

/// Starts `outboxd run --listen` on an empty outbox, and warms it up with the writer that is returned.
fn listening(world: &World, key: Key) -> (Proc, Writer) {
    world.empty();
    world.notify(true);
    let relay = world.outboxd(&["run", "--listen"]);
    let mut writer = Writer::new(world, key);
    writer.write_one_by_one(WARM_UP);
    (relay, writer)
}
