//! How commands tell row ids from event ids. An ambiguous argument is rejected.

use outboxd::outbox::{Filter, List, Outbox, Reference, Show};
use serde_json::json;

use super::{contents, ends, json, leaves, listed, says};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

/// Returns a world with DEAD events that have these row ids and event ids.
fn dead(rows: &[(i64, &str)]) -> World {
    let mut world = World::new();
    world.sql("alter table event_outbox drop constraint event_outbox_event_id_key");
    let sql = "insert into event_outbox (id, event_id, event_type, payload, status, ordering_key) \
        overriding system value values ($1, $2, $3, '{}', 'DEAD', 'k')";
    let queue = world.queue();
    for (id, event_id) in rows {
        world.client.execute(sql, &[id, event_id, &queue]).unwrap();
    }
    world
}

#[test]
fn every_command_handles_the_smallest_and_the_largest_row_id() {
    let ids = [i64::MIN, -48, 0, 1, i64::MAX];
    let mut world = dead(&ids.map(|id| (id, "e")));
    assert_eq!(listed(&world, &[]), ids);
    assert_eq!(listed(&world, &["--newest"]), [i64::MAX, 1, 0, -48, i64::MIN]);
    for (place, id) in ids.iter().enumerate().step_by(2) {
        assert_eq!(listed(&world, &["--after", &id.to_string()]), ids[place + 1..]);
        assert_eq!(json(&world, &["show", &id.to_string()])["id"], *id);
    }
    assert_eq!(json(&world, &["status"])["blocked_keys"]["heads"][0]["id"], i64::MIN);
    assert_eq!(json(&world, &["skip", "--key", "k", "--head"])["changed"], 1);
    assert_eq!(json(&world, &["retry", "--all"])["changed"], 4);
    assert_eq!(json(&world, &["status"])["due"], 4);
    world.once(&["--max-events", "1"], 75);
    world.once(&[], 0);
    assert_eq!(json(&world, &["purge", "--older-than", "0s", "--limit", "1"])["stopped_at"], i64::MIN);
    world.sql("update event_outbox set published_at = '2020-01-01'");
    let _relay = world.start(&["--retention", "1d"]);
    wait_until("retention has purged all", DEADLINE, || contents(&mut world).is_empty().then_some(()));
}

#[test]
fn retry_and_skip_resolve_row_ids_and_event_ids_as_show_does() {
    let mut world = dead(&[(1, "a"), (2, "b"), (3, "c"), (4, "3"), (5, "900"), (6, "f")]);
    let before = contents(&mut world);
    for command in ["retry", "skip"] {
        assert!(
            ends(&world, 64, &[command, "1", "3"]).stderr.contains("event:3 for row 4, or row:3 for row 3")
        );
        assert!(ends(&world, 66, &[command, "dead"]).stderr.contains("--status dead"));
        assert!(!ends(&world, 66, &[command, "postgres://u:hunter2@h"]).stderr.contains("hunter2"));
    }
    assert_eq!(contents(&mut world), before);
    assert_eq!(says(&world, &["retry", "1", "b"]), "retried 2 events\n");
    assert_eq!(says(&world, &["skip", "row:3", "--reason", "why"]), "skipped 1 event\n");
    assert_eq!(
        says(&world, &["skip", "900"]),
        "took 900 as an event id, not a row id: that event is in row 5\nskipped 1 event\n"
    );
    assert_eq!(listed(&world, &["--status", "failed"]), [1, 2]);
    assert_eq!(listed(&world, &["--status", "skipped"]), [3, 5]);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn an_ambiguous_id_is_rejected_until_it_has_a_row_or_event_prefix() {
        let mut world =
            dead(&[(-1, "900"), (1, "-1"), (2, "1"), (3, "3"), (4, "4"), (5, "4"), (6, "event:x")]);
        let before = contents(&mut world);
        let all = ["show", "list --id", "retry --id", "skip --id 3 --id", "purge --older-than 0s --id"];
        for (name, commands) in [("1", &all[..1]), ("-1", &all[..]), ("4", &all[..1])] {
            for command in commands {
                let arguments: Vec<_> = command.split(' ').chain([name]).collect();
                let said = ends(&world, 64, &arguments).stderr;
                assert!(
                    said.contains(&format!("row:{name}")) && said.contains(&format!("event:{name}")),
                    "{said}"
                );
            }
        }
        ends(&world, 66, &["skip", "--id", "row:900", "--id", "event:2", "--id", "+2"]);
        assert_eq!(contents(&mut world), before);
        for (name, rows) in [
            ("900", &[-1][..]),
            ("row:-1", &[-1]),
            ("event:-1", &[1]),
            ("event:1", &[2]),
            ("3", &[3]),
            ("event:4", &[4, 5]),
            ("event:x", &[6]),
        ] {
            assert_eq!(listed(&world, &["--id", name]), rows, "{name}");
            assert_eq!(json(&world, &["show", name])["rows"], json!(rows), "{name}");
        }
        assert!(says(&world, &["show", "row:1"]).contains("outboxd retry --id row:1;"));
        assert!(leaves(&world, &["retry", "row:1", "--type", "other"]).contains("outboxd show row:1\n"));
        says(&world, &["retry", "--id", "row:1"]);
        assert_eq!(listed(&world, &["--status", "failed"]), [1]);

        // In the library, a `Reference` is explicitly a row id or an event id. Only `show` tries a missing row id as an
        // event id.
        let mut outbox = Outbox::with(&world.settings());
        for (event, listed, shown) in [
            (Reference::parse("1"), Some(1), 1),
            (Reference::Event("1".into()), Some(2), 2),
            (Reference::parse("900"), None, -1),
        ] {
            let filter = Filter { events: vec![event.clone()], ..Filter::default() };
            let found = outbox.list(&List { filter, limit: 9, newest: false, after: None }).unwrap();
            assert_eq!(found.events.first().map(|it| it.id), listed);
            assert_eq!(outbox.show(&Show { event, payload: false }).unwrap().unwrap().listed.id, shown);
        }
    }
}
