//! Does the history slow the commands of an incident, and what does a drain pay for the index that prevents that?

use crate::floor;
use crate::process::Run;
use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, QUEUE, World};

const SIZES: [usize; 2] = [200_000, 1_000_000];
const RECENT: usize = 300;
const GROWTH_MAX: f64 = 1.5;

const DRAIN_EVENTS: usize = 50_000;
const DRAIN_ROUNDS: usize = 9;

/// Each command has its exit code, and a text that shows that it has found the right events.
const COMMANDS: [(&str, i32, &str); 10] = [
    ("status", 0, "WAITING"),
    ("check", 0, "0 errors"),
    ("alerts", 0, ""),
    ("list --status expired --newest", 0, "EXPIRED"),
    ("list --since 1h --limit 1000", 0, "reminder"),
    ("list --since 1h --key order-1000050", 0, "3000150"),
    ("list --since 1h --header order=1000050", 0, "3000150"),
    ("retry --status expired --newer-than 2h --expires-in 1h --dry-run", 0, "4 events"),
    ("audit --consumer billing --type bench --since 1h", 75, "1 missing, 300 handled"),
    ("replay --to bench --type bench --since 1h --dry-run", 0, "301 events"),
];

pub fn measure(world: &World) -> Vec<Table> {
    Run::of(world.outboxd(&["init", "--inbox"]), 0);
    world.disable_autovacuum();
    vec![commands(world), drain(world)]
}

fn commands(world: &World) -> Table {
    let [fewer, more] = SIZES.map(|size| {
        fill(world, scaled(size));
        COMMANDS.map(|(command, code, words)| {
            let run = || Run::of(world.outboxd(&Vec::from_iter(command.split(' '))), code);
            let (pages, run) = world.pages_read(run);
            assert!(run.stdout.contains(words), "{command}: {}", run.stdout);
            (pages, run.seconds)
        })
    });

    let [few, many] = SIZES.map(|size| count(scaled(size)));
    let mut table = Table::new(
        &format!(
            "The last hour has {RECENT} events, of which the consumer has lost one, and a reminder that was written a month ago.\n\
             Four events have expired. The pages are those of the outbox, the inbox and their indexes. One round."
        ),
        &[
            "command",
            &format!("pages beside {few} older events"),
            &format!("beside {many}"),
            "time there, ms",
        ],
    );
    for (((command, ..), (few_pages, _)), (many_pages, seconds)) in COMMANDS.iter().zip(fewer).zip(more) {
        table.row(&format!("`{command}`"), &[few_pages, many_pages, seconds * 1000.0].map(number));
        floor::at_most("the pages beside the longer history, as a ratio", many_pages / few_pages, GROWTH_MAX);
        floor::at_most("the time", seconds * 1000.0, 1000.0);
    }
    table
}

fn fill(world: &World, size: usize) {
    let insert = |first: usize, last: usize, time: &str| {
        format!(
            "insert into event_outbox (event_id, event_type, payload, ordering_key, headers, status, created_at, published_at)
             select lpad(n::text, 26, '0'), '{QUEUE}', repeat(md5(n::text), 10), 'order-' || n / 3,
                 jsonb_build_object('order', n / 3), 'PUBLISHED', {time}, {time}
             from generate_series({first}, {last}) as n"
        )
    };
    let old = insert(1, size, &format!("now() - interval '29 days' + n * interval '28 days' / {size}"));
    let recent = insert(
        3_000_000,
        3_000_000 + RECENT - 1,
        "now() - interval '30 minutes' + (n - 3000000) * interval '1 second'",
    );
    world.empty();
    world.execute(&format!(
        "set local outboxd.keep_ids = 'on';
         truncate event_inbox;
         {old};
         {recent};
         update event_outbox
         set event_id = 'reminder', ordering_key = null, available_at = now() - interval '10 minutes',
             published_at = now() - interval '10 minutes'
         where id = 2;
         update event_outbox set status = 'EXPIRED', published_at = null, available_at = now() - interval '90 minutes'
         where id % ({size} / 4) = 0 and id <= {size};
         insert into event_inbox
         select 'billing', event_id, published_at from event_outbox where status = 'PUBLISHED' and id <> {size} + 31"
    ));
    world.execute("vacuum analyze");
}

fn drain(world: &World) -> Table {
    let events = Events::new(DRAIN_EVENTS);
    let [without, with] = in_turns(DRAIN_ROUNDS, &[false, true], |has_index| {
        world.empty();
        outboxd::outbox::init_with(&world.settings).unwrap();
        if !has_index {
            world.execute("drop index if exists event_outbox_published_at");
        }
        world.fill(&events);
        let logged = || world.number("pg_current_wal_insert_lsn() - '0/0'");
        let before = logged();
        let rate = events.rate(&world.once(&[], events.count));
        (rate, (logged() - before) / events.count as f64)
    });

    let mut table = Table::new(
        &format!(
            "`once` drains {} events without and with the index on `published_at`, in {DRAIN_ROUNDS} rounds.",
            count(events.count)
        ),
        &["figure", "without the index", "with it", "ratio"],
    );
    let mut row = |label, figure: fn(&(f64, f64)) -> f64| {
        let [without, with] = [&without, &with].map(|results| Rounds::of(results, figure));
        let ratios = with.over(&without);
        table.row(label, &[number(without.median()), number(with.median()), spread(&ratios)]);
        ratios.median()
    };
    let ratio = row("events/s", |(rate, _)| *rate);
    floor::at_least("the ratio", ratio, 0.85);
    row("write-ahead log, bytes an event", |(_, bytes)| *bytes);
    table
}
