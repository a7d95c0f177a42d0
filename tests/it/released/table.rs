//! Today's relay works on the stored tables and on the original one of nine columns, before and after today's `init`, and
//! with the configuration files of the snapshots.

use std::path::Path;

use super::releases::TABLES;
use super::scene::{Scene, works_on_an_original_table_after_init};
use crate::world::OUTBOXD;

#[test]
fn the_table_of_the_first_format_works_without_init() {
    Scene::restored(TABLES[0]).opens_whole();
}

#[test]
fn an_original_table_is_untouched_before_init_and_works_after_it() {
    works_on_an_original_table_after_init(Path::new(OUTBOXD));
}

#[test]
fn a_released_configuration_with_sources_headers_and_bodies_sends_the_same_messages() {
    Scene::empty().after_init().relays_as_configured();
}

#[test]
fn a_released_configuration_still_produces_the_same_exchanges_previews_and_messages() {
    Scene::empty().after_init().declares_previews_and_sends();
}

#[test]
fn rows_of_a_source_get_the_released_default_event_ids() {
    Scene::empty().after_init().derives_event_ids();
}

#[test]
fn events_with_released_last_errors_are_sent_with_the_same_duplicate_header() {
    Scene::empty().after_init().sends_events_with_last_errors();
}

#[test]
fn a_released_configuration_still_gets_the_same_samples_in_a_dry_run() {
    Scene::empty().after_init().previews_samples();
}

/// These tests run many commands, or fill a large table.
mod slow {
    use super::*;

    #[test]
    fn released_last_errors_keep_their_reasons_and_causes() {
        Scene::empty().after_init().classifies_last_errors();
    }

    #[test]
    fn figures_about_a_large_backlog_are_exact_or_marked_as_lower_bounds() {
        Scene::empty().after_init().marks_lower_bounds();
    }

    #[test]
    fn the_table_of_each_later_format_works_without_init() {
        for table in &TABLES[1..] {
            Scene::restored(table).opens_whole();
        }
    }

    #[test]
    fn the_printed_sql_completes_the_table_of_each_format() {
        for table in TABLES {
            let mut scene = Scene::restored(table);
            let printed = scene.run(&["init", "--print"], 0);
            scene.world.sql(&printed);
            assert_eq!(scene.run(&["init"], 0), "table event_outbox is complete already\n");
            scene.opens_whole();
        }
    }

    #[test]
    fn the_table_of_each_format_works_after_init() {
        for table in TABLES {
            Scene::restored(table).after_init().opens_whole();
        }
    }
}
