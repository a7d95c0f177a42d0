//! `make compat`: the relay of the last release works beside today's `init` and on what that leaves, so a rolling upgrade
//! and going back are safe. That relay is built from the git history.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::print_stderr, dead_code, unreachable_pub)]

#[path = "../it/released/cargo.rs"]
mod cargo;
#[path = "../it/harness/mod.rs"]
mod harness;
mod history;
#[path = "../it/released/messages.rs"]
mod messages;
#[path = "../it/released/operating.rs"]
mod operating;
#[path = "../it/released/releases.rs"]
mod releases;
#[path = "../it/released/scene.rs"]
mod scene;
#[path = "../it/world.rs"]
mod world;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::Proc;
use history::last_relay;
use postgres::Client;
use releases::TABLES;
use scene::{Scene, works_on_an_original_table_after_init};
use world::DEADLINE;

/// Appends numbered events with ten keys until `is_done`, and returns their count.
fn write_until(client: &mut Client, queue: &str, is_done: &AtomicBool) -> i64 {
    let mut count = 0;
    while !is_done.load(Ordering::Relaxed) {
        count += 1;
        let sql = "select outbox_append($1, $2::int8::text, ($2 % 10)::text)";
        client.execute(sql, &[&queue, &count]).unwrap();
    }
    count
}

#[test]
fn an_upgrade_beside_a_writer_and_a_running_relay_of_the_last_release_loses_nothing() {
    let old = Scene { relay: last_relay(), ..Scene::empty() }.after_init();
    let mut world = old.world;
    let queue = world.queue();
    let flags = ["--interval", "100ms", "--min-age", "0s"];
    let mut old_relay = Proc::spawn(last_relay(), &[&["run"], &flags[..]].concat(), &world.env());
    let (mut writer, is_done) = (world.database.connect(), AtomicBool::new(false));

    let (written, new_relay) = thread::scope(|scope| {
        let writing = scope.spawn(|| write_until(&mut writer, &queue, &is_done));
        let goes_on = |world: &mut world::World| {
            let published = world.published();
            world.wait_for_more_published_than(published + 200);
        };
        let steps = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            goes_on(&mut world);
            assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox has what it lacked\n");
            goes_on(&mut world);
            let new_relay = world.start(&flags);
            goes_on(&mut world);
            old_relay.signal("TERM");
            assert_eq!(old_relay.wait(DEADLINE).code, Some(0));
            goes_on(&mut world);
            new_relay
        }));
        is_done.store(true, Ordering::Relaxed);
        (writing.join().unwrap(), steps.unwrap())
    });
    world.wait_for_published_by(&new_relay, written);

    let mut by_key = BTreeMap::<i64, Vec<i64>>::new();
    for message in world.broker.drain_ready(&queue) {
        let number: i64 = message.text().parse().unwrap();
        by_key.entry(number % 10).or_default().push(number);
    }
    for (key, arrived) in by_key {
        assert_eq!(arrived, Vec::from_iter((1..=written).filter(|number| number % 10 == key)));
    }
}

#[test]
fn the_last_relay_works_on_the_table_of_each_format_after_todays_init() {
    for table in TABLES {
        Scene { relay: last_relay(), ..Scene::restored(table).after_init() }.opens_whole();
    }
}

#[test]
fn the_last_relay_works_on_an_original_table_after_todays_init() {
    works_on_an_original_table_after_init(last_relay());
}

/// This is the way back of `CHANGELOG.md`, and the way forward again.
#[test]
fn the_last_init_and_check_accept_todays_function_and_trigger_and_leave_them() {
    let today = Scene::empty().after_init();
    let queue = today.world.queue();
    let first = today.run(&["enqueue", &queue, "--ordering-key", "k"], 0);
    let old = Scene { relay: last_relay(), ..today }.after_init();
    let reader = format!("{}?options=-crole%3Dpg_read_all_data", old.world.database.url);
    old.run(&["init", "--database-url", &reader], 0);
    old.run(&["check"], 0);
    let second = old.run(&["enqueue", &queue, "--ordering-key", "k"], 0);
    old.run(&["once", "--min-age", "0s"], 0);
    assert_eq!(old.world.arrivals(&queue), [first.trim_end(), second.trim_end()]);
    assert_eq!(old.world.outboxd(&["init"]).stdout, "table event_outbox is complete already\n");
}

/// These runs show that the recorded messages, dry runs, event ids, reasons and lower bounds are those of the release.
#[test]
fn the_last_relay_gives_the_recorded_results_on_todays_table() {
    let scene = || Scene { relay: last_relay(), ..Scene::empty().after_init() };
    scene().relays_as_configured();
    scene().declares_previews_and_sends();
    scene().derives_event_ids();
    scene().classifies_last_errors();
    scene().sends_events_with_last_errors();
    scene().previews_samples();
    scene().marks_lower_bounds();
}
