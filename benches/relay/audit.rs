//! How do the time and the memory of `audit` and `replay` grow with the outbox, and with the distance to it?

use crate::floor;
use crate::harness::Proc;
use crate::process::Run;
use crate::rounds::Rounds;
use crate::table::{Table, count, number};
use crate::world::{Events, QUEUE, World, binary, delayed, write_file};

/// The exit code of an audit that has found missing events.
const MISSING: i32 = 75;

const ROUNDS: usize = 3;
const FAR_MS: u64 = 20;
const FAR_EVENTS: usize = 30_000;

/// The floors are multiples of the time that a drain of the same events takes.
const AUDIT_MAX: f64 = 2.0;
const REPLAY_MAX: f64 = 3.0;

pub fn measure(world: &World) -> Vec<Table> {
    Run::of(world.outboxd(&["init", "--inbox"]), 0);
    vec![by_size(world), from_afar(world)]
}

fn handle_four_in_five(world: &World) {
    world.execute(
        "truncate event_inbox;
         insert into event_inbox (consumer, event_id, received_at)
         select 'billing', event_id, published_at from event_outbox where id % 5 > 0",
    );
    world.execute("vacuum analyze event_inbox");
}

fn by_size(world: &World) -> Table {
    let mut table = Table::new(
        "A consumer has missed every fifth event. `audit --json` lists those, and `replay --ids` sends them. One round.",
        &["published events", "`audit`, s", "its peak RSS, MiB", "`replay`, s", "its peak RSS, MiB"],
    );
    for events in [10_000, 500_000] {
        let events = Events::new(events).published();
        world.fill(&events);
        handle_four_in_five(world);
        let audit =
            Run::of(world.outboxd(&["audit", "--consumer", "billing", "--type", QUEUE, "--json"]), MISSING);
        let ids = write_file("audit.json", &audit.stdout);
        let replay = Run::of(world.outboxd(&["replay", "--to", QUEUE, "--ids", ids.to_str().unwrap()]), 0);
        world.expect_messages(events.count / 5);
        table.row(
            &count(events.count),
            &[audit.seconds, audit.peak_rss_mib, replay.seconds, replay.peak_rss_mib].map(number),
        );
    }
    table
}

fn from_afar(world: &World) -> Table {
    let events = Events::new(FAR_EVENTS);
    let (url, _proxy) = delayed(&world.database.url, FAR_MS);
    let variables = [("DATABASE_URL", url.as_str()), ("AMQP_URL", world.servers.amqp_url())];
    let seconds = |command: &str, code| {
        Run::of(Proc::spawn(binary(), &Vec::from_iter(command.split(' ')), &variables), code).seconds
    };

    let [mut drains, mut audits, mut replays] = [(); 3].map(|()| Rounds(Vec::new()));
    for _ in 0..ROUNDS {
        world.fill(&events);
        drains.0.push(seconds("once", 0));
        world.expect_messages(events.count);
        world.execute("vacuum analyze event_outbox");
        handle_four_in_five(world);
        audits
            .0
            .push(seconds(&format!("audit --consumer billing --type {QUEUE} --grace 0s --json"), MISSING));
        world.new_queue("classic");
        replays.0.push(seconds(&format!("replay --to {QUEUE} --type {QUEUE}"), 0));
        world.expect_messages(events.count);
    }

    let mut table = Table::new(
        &format!(
            "The database is {FAR_MS} ms away. `once` publishes {} events, `audit` finds that every fifth is missing, and\n\
             `replay` sends them all again. The times are the medians of {ROUNDS} rounds.",
            count(events.count)
        ),
        &["command", "time, s", "as a multiple of the time of `once`"],
    );
    table.row("`once`", &[number(drains.median()), "1".into()]);
    for (command, times, ratio_max) in [("`audit`", audits, AUDIT_MAX), ("`replay`", replays, REPLAY_MAX)] {
        let ratio = times.over(&drains).median();
        table.row(command, &[number(times.median()), number(ratio)]);
        floor::at_most("the multiple of a drain's time", ratio, ratio_max);
    }
    table
}
