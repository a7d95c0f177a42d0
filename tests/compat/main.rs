//! `make compat`: the relays of earlier releases work on what today's `init` leaves, so going back is safe. They are built
//! from the git history.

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

use std::path::PathBuf;

use history::relays;
use releases::{RELEASES, table_formats};
use scene::{Scene, works_on_an_original_table_after_init};

#[test]
fn older_relays_work_on_the_table_of_each_release_after_the_current_init_upgrades_it() {
    for (own, relay) in RELEASES.iter().zip(relays()) {
        for release in &table_formats() {
            let mut scene = Scene { relay, ..Scene::restored(release).after_init() };
            // Applications call `init` at their start, also with a role that owns nothing. On a later release's
            // table, `init` puts its own append function back, and needs the owner for that.
            if release.table == own.table {
                let reader = format!("{}?options=-crole%3Dpg_read_all_data", scene.world.database.url);
                scene.run(&["init", "--database-url", &reader], 0);
            }
            scene.opens_whole();
        }
    }
}

#[test]
fn earlier_relays_work_on_a_table_that_todays_init_created() {
    for relay in relays() {
        let today = Scene::empty().after_init();
        let queue = today.world.queue();
        let first = today.run(&["enqueue", &queue, "--ordering-key", "k"], 0);
        let scene = Scene { relay, ..today }.after_init();
        let second = scene.run(&["enqueue", &queue, "--ordering-key", "k"], 0);
        scene.run(&["once", "--min-age", "0s"], 0);
        assert_eq!(scene.world.arrivals(&queue), [first.trim_end(), second.trim_end()]);
    }
}

#[test]
fn earlier_relays_work_on_an_original_table_after_todays_init() {
    relays().iter().for_each(|relay| works_on_an_original_table_after_init(relay));
}

/// The run on a release's own table shows that the frozen messages are the ones that the release sent.
#[test]
fn earlier_relays_send_the_expected_messages_from_both_their_own_and_the_current_table() {
    for relay in relays_since("bc84988") {
        Scene { relay, ..Scene::empty() }.after_init().relays_as_configured();
        Scene { relay, ..Scene::empty().after_init() }.relays_as_configured();
    }
}

/// The run on a release's own table shows that the frozen exchanges, dry run and event ids match that release.
#[test]
fn earlier_relays_produce_the_expected_exchanges_previews_and_event_ids() {
    for relay in relays_since("0263ad9") {
        Scene { relay, ..Scene::empty() }.after_init().declares_previews_and_sends();
        Scene { relay, ..Scene::empty().after_init() }.declares_previews_and_sends();
        Scene { relay, ..Scene::empty() }.after_init().derives_event_ids();
        Scene { relay, ..Scene::empty().after_init() }.derives_event_ids();
    }
}

/// These runs show that the frozen reasons, headers, samples and lower bounds match the release.
#[test]
fn earlier_relays_produce_the_expected_reasons_duplicate_headers_samples_and_lower_bounds() {
    for relay in relays_since("a36dda2") {
        let scene = || Scene { relay, ..Scene::empty().after_init() };
        scene().classifies_last_errors();
        scene().sends_events_with_last_errors();
        scene().previews_samples();
        scene().marks_lower_bounds();
    }
}

/// Returns the relay of this release, and those of all later ones.
fn relays_since(commit: &str) -> &'static [PathBuf] {
    let first = RELEASES.iter().position(|it| it.commit == commit).unwrap();
    &relays()[first..]
}
