//! `retry --status published` sends published events again, for example after their queue was lost.

use super::{PUBLISHED, contents, ends, holds, json, leaves, listed, says, write};
use crate::harness::AmqpValue;
use crate::world::World;

const HEADER: &str = "x-outboxd-possible-duplicate";

#[test]
fn retried_published_events_are_sent_again_as_possible_duplicates() {
    let mut world = World::new();
    let queue = world.queue();
    let ids: Vec<i64> = (0..3).map(|_| world.insert(&queue, "{}")).collect();
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue).len(), 3);
    let old = write(&mut world, PUBLISHED);

    let until = moment(&mut world);
    let line = ["retry", "--status", "published", "--since", "1h", "--until", &until];
    let text = says(&world, &line);
    assert!(text.starts_with("retried 3 events\nmatched 3 events; purged events"), "{text}");
    for id in &ids {
        assert!(holds(
            &mut world,
            *id,
            "status = 'FAILED' and published_at is null and available_at <= clock_timestamp()"
        ));
        let note = world.row(*id).last_error.unwrap();
        assert!(note.starts_with("re-sent by hand; was PUBLISHED at 2"), "{note}");
    }
    assert_eq!(world.row(old).status, "PUBLISHED");

    world.once(&[], 0);
    let messages = world.broker.drain_ready(&queue);
    assert_eq!(messages.len(), 3);
    for message in &messages {
        assert_eq!(message.headers.get(HEADER), Some(&AmqpValue::Boolean(true)), "{message:?}");
    }
    assert_eq!(world.published(), 4);
    assert!(ids.iter().all(|id| world.row(*id).last_error.is_none()));

    // The same command does not match the events a second time.
    let text = says(&world, &line);
    assert!(text.starts_with("retried 0 events\n"), "{text}");
}

#[test]
fn retrying_published_events_by_time_requires_a_start_and_an_absolute_end_in_the_past() {
    let mut world = World::new();
    let id = write(&mut world, PUBLISHED);
    let before = contents(&mut world);
    for (arguments, hint) in [
        (&["--since", "3h"][..], "--until must be a fixed time"),
        (&["--until", "2026-01-31T12:00:00Z"], "both --since and --until"),
        (&["--since", "3h", "--until", "1s"], "--until must be a fixed time"),
        (&["--since", "3h", "--until", "2999-01-31T12:00:00Z"], "in the future"),
        (&["--since", "3h", "--until", "2026-01-31T12:00:00Z"], "before --since"),
        (&["--since", "yesterday"], "expected a duration"),
    ] {
        let refused = ends(&world, 64, &[&["retry", "--status", "published"], arguments].concat());
        assert!(refused.stderr.contains(hint), "{arguments:?}: {refused:?}");
    }
    assert_eq!(contents(&mut world), before);
    for (arguments, found) in [
        (&["--since", "3h", "--until", "1h"][..], true),
        (&["--since", "3h", "--until", "150m"], false),
        (&["--until", "2026-01-31T12:00:00Z"], false),
        (&["--since", "2020-01-31T12:00:00Z"], true),
    ] {
        assert_eq!(listed(&world, arguments).contains(&id), found, "{arguments:?}");
    }
}

/// The database's time, as an operator writes it.
fn moment(world: &mut World) -> String {
    let sql = r#"select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"#;
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn a_retried_dead_event_is_a_possible_duplicate_only_if_it_was_unconfirmed() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_with(&queue, "{}", "status, last_error", "'DEAD', '312 NO_ROUTE'");
    world.insert_with(&queue, "{}", "status, last_error", "'DEAD', 'unconfirmed x2: connection lost'");
    says(&world, &["retry", "--status", "dead"]);
    world.once(&["--min-age", "0s"], 0);
    let marked: Vec<bool> =
        world.broker.drain_ready(&queue).iter().map(|it| it.headers.contains_key(HEADER)).collect();
    assert_eq!(marked.iter().filter(|marked| **marked).count(), 1, "only what may have arrived: {marked:?}");
    assert_eq!(marked.len(), 2);
}

#[test]
fn retry_resends_a_published_event_only_with_status_published_and_an_id_or_time_range() {
    let mut world = World::new();
    let id = write(&mut world, PUBLISHED);
    let before = contents(&mut world);
    let refused = ends(&world, 64, &["retry", "--status", "published"]);
    assert!(refused.stderr.contains("--since"), "{refused:?}");
    ends(&world, 64, &["retry", "--status", "published", "--all"]);
    for arguments in [&["--all"][..], &["--since", "1d"], &["--id", &id.to_string()], &["--type", "*"]] {
        let run = if arguments[0] == "--id" { leaves } else { says };
        let said = run(&world, &[&["retry"], arguments].concat());
        assert!(said.starts_with("retried 0 events"), "{arguments:?}: {said}");
    }
    assert_eq!(contents(&mut world), before);
    assert_eq!(json(&world, &["retry", "--status", "published", "--id", &id.to_string()])["changed"], 1);
}

#[test]
fn all_commands_agree_on_when_an_event_without_published_at_was_published() {
    let mut world = World::new();
    let queue = world.queue();
    let mut write = |values| {
        world.insert_with("t", "{}", "status, created_at, last_retried_at, available_at, expired_at", values)
    };
    let within = [
        write("'PUBLISHED', '2020-02-01', null, null, now()"),
        write("'PUBLISHED', '2020-01-01', '2020-02-01', null, null"),
        write("'PUBLISHED', '2020-01-01', null, '2020-02-01', null"),
        write("'PUBLISHED', '2020-02-01', null, '2999-01-01', null"),
    ];
    write("'PUBLISHED', '2020-02-01', now(), null, null");
    write("'PUBLISHED', '2020-02-01', null, now(), null");
    write("'DEAD', '2020-02-01', null, null, null");

    let period = ["--since", "2020-01-20T00:00:00Z", "--until", "2020-02-10T00:00:00Z"];
    assert_eq!(listed(&world, &period), within);
    let replay =
        world.outboxd(&[&["replay", "--to", &queue, "--no-deadline", "--dry-run"], &period[..]].concat());
    assert!(replay.stdout.starts_with("would have sent 4 events"), "{replay:?}");
    assert_eq!(json(&world, &["purge", "--older-than", "1d", "--dry-run"])["matched"], 4);
    let retry = [&["retry", "--status", "published", "--no-deadline"], &period[..]].concat();
    assert_eq!(json(&world, &retry)["changed"], 4);

    world.sql("update event_outbox set status = 'PUBLISHED' where status = 'FAILED'");
    assert!(says(&world, &retry).starts_with("retried 0 events"));
}

#[test]
fn a_printed_time_of_publication_selects_its_own_event() {
    let mut world = World::new();
    let ids = ["122999", "123000", "124999"].map(|fraction| {
        let values = format!("'PUBLISHED', '2020-01-01 00:00:00.{fraction}Z'");
        world.insert_with("t", "{}", "status, published_at", &values)
    });
    for id in ids {
        let shown = json(&world, &["show", &id.to_string()]);
        let time = shown["published_at"].as_str().unwrap();
        assert_eq!(listed(&world, &["--since", time, "--until", time]), [id]);
        let retry = ["retry", "--status", "published", "--since", time, "--until", time, "--dry-run"];
        assert_eq!(json(&world, &retry)["matched"], 1);
    }
}

#[test]
fn a_retry_of_a_period_exits_with_75_only_if_the_period_reaches_beyond_the_retention() {
    let mut world = World::new();
    world.configure("retention = '1d'");
    let until = moment(&mut world);
    for (since, code) in [("3h", 0), ("2d", 75)] {
        let id = write(&mut world, PUBLISHED);
        let period = ["--since", since, "--until", &until];
        ends(
            &world,
            code,
            &[&["retry", "--status", "published", "--config", world.config_path()], &period[..]].concat(),
        );
        assert_eq!(world.row(id).status, "FAILED");
    }
}
