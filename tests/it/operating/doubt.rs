//! A line that can mean two selections makes `retry`, `skip` and `purge` change nothing, and name both.

use super::{DEAD, contents, ends, json, listed, write_keyed};
use crate::world::{World, run_in_shell};

const RETRY: &[&str] = &["retry", "--status=dead"];
const SKIP: &[&str] = &["skip", "--status=dead"];
const PURGE: &[&str] = &["purge", "--status=dead", "--retention=0s"];

/// Expects that each command refuses the `doubtful` flags with all `words`, and changes a DEAD event with the `clear` flags.
#[track_caller]
fn assert_refuses(
    world: &mut World,
    commands: &[&[&str]],
    doubtful: &[&str],
    words: &[&str],
    clear: &[&str],
) {
    for command in commands {
        world.sql("truncate event_outbox restart identity");
        write_keyed(world, "k", DEAD);
        write_keyed(world, "", DEAD);
        world.sql(
            "update event_outbox set event_id = '', event_type = 'other', last_error = 'NO_ROUTE: route the type' where id = 2;
             update event_outbox set created_at = '2020-01-01', last_retried_at = '2020-01-01' where id = 1;
             update event_outbox set last_error = 'its route lacks a key' where id = 1;
             update event_outbox set created_at = now() - interval '1 day' where id = 2",
        );
        let before = contents(world);
        let said = ends(world, 64, &[command, doubtful].concat()).stderr;
        assert!(words.iter().all(|word| said.contains(word)), "{command:?}: {said}");
        assert_eq!(contents(world), before, "{command:?}");

        assert_eq!(json(world, &[command, clear].concat())["changed"], 1, "{command:?}");
        assert_eq!((world.count("DEAD"), world.row(2).status.as_str()), (1, "DEAD"), "{command:?}");
    }
}

#[test]
fn the_name_of_a_reason_is_refused_as_the_text_of_an_error() {
    let mut world = World::new();
    let words = ["--cause route", "that word"];
    assert_refuses(&mut world, &[RETRY, SKIP, PURGE], &["--error", "route"], &words, &["--cause=route"]);
    assert_refuses(&mut world, &[SKIP], &["--error", "Route "], &words, &["--error=its route"]);
}

#[test]
fn an_empty_key_or_id_is_refused_although_an_event_has_it() {
    let mut world = World::new();
    assert_refuses(&mut world, &[SKIP], &["--key", ""], &["variable", "whose key is empty"], &["--key=k"]);
    assert_refuses(&mut world, &[PURGE], &["--id", ""], &["variable", "row:ID"], &["--id=1"]);
    assert_refuses(&mut world, &[RETRY], &["1", "event:"], &["variable", "row:ID"], &["1"]);
}

#[test]
fn a_type_pattern_without_any_text_is_refused() {
    let mut world = World::new();
    for (command, pattern) in [(SKIP, "*"), (PURGE, "**")] {
        assert_refuses(
            &mut world,
            &[command],
            &["--type", pattern],
            &["variable", "every type"],
            &["--type=s*"],
        );
    }
}

#[test]
fn a_unit_that_can_mean_minutes_or_months_is_refused() {
    let mut world = World::new();
    let spellings = ["\"6min\"", "\"6months\""];
    assert_refuses(&mut world, &[SKIP, PURGE], &["--older-than=6M"], &spellings, &["--older-than=6months"]);
    assert_refuses(&mut world, &[PURGE], &["--older-than=6m"], &spellings, &["--older-than=6months"]);
}

/// The numbers 7 and 8 each belong to one event here. But the row 8 and the event with the event id 7 may have been deleted.
#[test]
fn a_bare_number_is_refused_if_row_ids_and_event_ids_are_alike() {
    let mut world = World::new();
    world.sql(
        "insert into event_outbox (id, event_id, event_type, payload, status) overriding system value
         values (7, '8', 't', '{}', 'DEAD'), (9, '9', 't', '{}', 'DEAD'), (10, '4711', 't', '{}', 'DEAD')",
    );
    for (command, number) in [(RETRY, "7"), (SKIP, "8"), (PURGE, "7")] {
        let said = ends(&world, 64, &[command, &["--id=9", "--id", number]].concat()).stderr;
        assert!(said.contains(&format!("row:{number} or event:{number}")), "{said}");
        assert_eq!(listed(&world, &["--status=dead", "--id=9", "--id", number]), [7, 9]);
    }
    for name in ["row:7", "event:8", "9", "10", "4711"] {
        assert_eq!(json(&world, &[SKIP, &["--dry-run", "--id", name]].concat())["matched"], 1, "{name}");
    }
}

#[test]
fn an_empty_variable_is_refused_if_something_else_would_take_its_place() {
    let mut world = World::new();
    world.insert("t", "{}");
    let url = world.database.url.clone();
    world.configure(&format!("database_url = '{url}'\namqp_url = '{}'", world.amqp_url));
    let file = world.config_path().to_owned();
    let variables = [("URL", url.as_str()), ("FILE", &file)];
    for (line, words) in [
        ("DATABASE_URL_FILE= outboxd skip --all --config $FILE", "to use database_url in"),
        ("DATABASE_URL_FILE= outboxd check --config $FILE", "to use database_url in"),
        ("AMQP_URL_FILE= outboxd alerts --config $FILE", "to use amqp_url in"),
        ("DATABASE_URL_FILE= PGHOST=/nonexistent outboxd skip --all", "to use PGHOST"),
        ("OUTBOXD_CONFIG= DATABASE_URL=$URL outboxd skip --all", "or /dev/null for no file"),
    ] {
        let output = run_in_shell(line, &variables);
        assert_eq!((output.code, world.count("WAITING")), (Some(78), 1), "{line}: {output:?}");
        assert!((output.stdout + &output.stderr).contains(words), "{line}");
    }
    for line in [
        "DATABASE_URL_FILE= DATABASE_URL=$URL outboxd skip --all --dry-run --config $FILE",
        "DATABASE_URL_FILE= outboxd skip --all --dry-run --database-url $URL",
        "AMQP_URL_FILE= PGHOST= outboxd skip --all --dry-run --config $FILE",
        "OUTBOXD_CONFIG= outboxd skip --all --dry-run --config $FILE",
        "OUTBOXD_CONFIG=/dev/null DATABASE_URL=$URL outboxd skip --all --dry-run",
    ] {
        let output = run_in_shell(line, &variables);
        assert!(output.stdout.starts_with("would have skipped 1 event"), "{line}: {output:?}");
    }
}
