//! What do ordering keys cost, and does a busy or a blocked key slow the others?

use crate::floor;
use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, World};

const ROUNDS: usize = 3;

struct Case {
    name: &'static str,
    /// The events that are timed.
    events: Events,
    /// Events before them in the table.
    older: Option<Events>,
    ratio_min: Option<f64>,
}

fn cases() -> [Case; 6] {
    let case =
        |name, key| Case { name, events: Events::new(20_000).keys(key), older: None, ratio_min: Some(0.35) };
    let one_key = Events::new(2_000).keys("'busy'");
    let blocked = Events::new(50_000)
        .keys("'blocked-' || n % 2")
        .with("status", "case when n < 2 then 'FAILED' else 'WAITING' end")
        .with("available_at", "case when n < 2 then now() + interval '1 day' end");
    [
        Case { ratio_min: None, ..case("no keys", "null") },
        case("2,000 keys, interleaved", "'key-' || n % 2000"),
        case("2,000 keys, one after the other", "'key-' || n / 10"),
        Case {
            older: Some(blocked),
            ..case("2,000 keys, behind 50,000 events of two blocked keys", "'key-' || n % 2000")
        },
        Case { older: Some(one_key.clone()), ..case("no keys, behind 2,000 events of one key", "null") },
        Case { name: "one key", events: one_key, older: None, ratio_min: None },
    ]
}

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!("From the start of `once` until the last of these events is PUBLISHED, in {ROUNDS} rounds."),
        &["backlog", "events", "events/s", "over the rate without keys"],
    );
    let cases = cases();
    let all = in_turns(ROUNDS, &cases, |case| rate(world, case)).map(Rounds);
    for (case, rates) in cases.iter().zip(&all) {
        let ratios = rates.over(&all[0]);
        table.row(case.name, &[count(case.events.count), number(rates.median()), spread(&ratios)]);
        if let Some(ratio_min) = case.ratio_min {
            floor::at_least("the ratio", ratios.median(), ratio_min);
        }
    }
    vec![table]
}

fn rate(world: &World, Case { events, older, .. }: &Case) -> f64 {
    world.empty();
    for events in older.iter().chain([events]) {
        world.insert("event_outbox", events);
    }
    world.execute("checkpoint");
    let free =
        world.number("select count(*) from event_outbox where ordering_key like 'blocked-%' is not true");
    let began = world.number("extract(epoch from clock_timestamp())");
    world.once(&[], free as usize);
    let older = older.as_ref().map_or(0, |it| it.count);
    let ended = world.number(&format!(
        "select extract(epoch from max(published_at)) from event_outbox where id > {older}"
    ));
    events.count as f64 / (ended - began)
}
