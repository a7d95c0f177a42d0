//! `outboxd skip` marks events as SKIPPED, so that they are never sent.

use serde_json::json;

use super::{
    DEAD, EXPIRED, FAILED, PUBLISHED, SCHEDULED, WAITING, contents, holds, json, leaves, leaves_json, says,
    sending, write, write_keyed,
};
use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World};

#[test]
fn skip_all_changes_waiting_failed_and_dead_events_and_no_others() {
    let mut world = World::new();
    let unfinished = [DEAD, FAILED, WAITING, SCHEDULED].map(|kind| write(&mut world, kind));
    let finished = [PUBLISHED, EXPIRED].map(|kind| write(&mut world, kind));
    let before = contents(&mut world);
    let text = says(&world, &["skip", "--all", "--dry-run"]);
    assert!(text.starts_with("would have skipped 4 events\n"), "{text}");
    assert_eq!(contents(&mut world), before);

    let document = json(&world, &["skip", "--all", "--reason", "cancelled by hand"]);
    assert_eq!((&document["changed"], &document["matched"]), (&json!(4), &json!(4)));
    for id in unfinished {
        let row = world.row(id);
        assert_eq!((row.status.as_str(), row.last_error.as_deref()), ("SKIPPED", Some("cancelled by hand")));
        let column = if id == unfinished[3] { "last_retried_at" } else { "available_at" };
        assert!(holds(
            &mut world,
            id,
            &format!("{column} between now() - interval '1 minute' and clock_timestamp()")
        ));
    }
    assert_eq!(contents(&mut world)[4..], before[4..], "{finished:?}");
    assert_eq!(says(&world, &["skip", "--all"]), "skipped 0 events\n");
}

#[test]
fn skip_without_a_reason_keeps_the_old_error_in_last_error() {
    let mut world = World::new();
    let id = write(&mut world, DEAD);
    says(&world, &["skip", "--id", &id.to_string()]);
    assert_eq!(world.row(id).last_error.as_deref(), Some("skipped by hand; was: 312 NO_ROUTE"));
}

#[test]
fn skip_head_unblocks_the_later_events_of_the_key() {
    let mut world = World::new();
    let done = write_keyed(&mut world, "order-7", PUBLISHED);
    let head = write_keyed(&mut world, "order-7", DEAD);
    let followers = [(); 2].map(|()| write_keyed(&mut world, "order-7", WAITING));
    let other = write_keyed(&mut world, "order-8", DEAD);
    let held = json(&world, &["show", &followers[1].to_string()]);
    assert_eq!(held["due"]["state"], "held_back", "{held}");

    assert_eq!(json(&world, &["skip", "--key", "order-7", "--head", "--dry-run"])["examples"][0]["id"], head);
    let event_id = world.row(head).event_id;
    let text = says(&world, &["skip", "--key", "order-7", "--head"]);
    assert_eq!(text, format!("skipped 1 event\nevent {head}: {event_id}\n"));
    assert_eq!(world.row(head).status, "SKIPPED");
    for follower in followers {
        assert_eq!(world.row(follower).status, "WAITING");
        assert_eq!(json(&world, &["show", &follower.to_string()])["due"]["state"], "due");
    }
    let untouched = [world.row(done).status, world.row(other).status];
    assert_eq!(untouched, ["PUBLISHED", "DEAD"]);
    let blocked = json(&world, &["status"])["blocked_keys"].clone();
    assert_eq!((&blocked["count"], &blocked["heads"][0]["id"]), (&json!(1), &json!(other)), "{blocked}");
}

#[test]
fn skip_head_changes_nothing_if_the_key_is_not_blocked() {
    let mut world = World::new();
    for (key, kind) in [("dead", DEAD), ("failed", FAILED), ("scheduled", SCHEDULED)] {
        let head = write_keyed(&mut world, key, kind);
        write_keyed(&mut world, key, WAITING);
        write_keyed(&mut world, key, WAITING);
        assert_eq!(json(&world, &["skip", "--key", key, "--head"])["examples"][0]["id"], head);
    }
    let again = says(&world, &["skip", "--key", "dead", "--head"]);
    assert!(again.starts_with("skipped 0 events\nkey dead is not blocked"), "{again}");
    assert_eq!([world.count("SKIPPED"), world.count("WAITING")], [3, 6]);
    write_keyed(&mut world, "young", ("created_at", "now()"));
    let text = says(&world, &["skip", "--key", "young", "--head"]);
    assert!(text.contains("is not due: younger than min_age"), "{text}");
    let text = says(&world, &["skip", "--key", "none", "--head"]);
    assert_eq!(text, "skipped 0 events\nkey none is not blocked: it has no unfinished event\n");
}

#[test]
fn skip_head_leaves_a_first_event_that_does_not_match_the_other_filters() {
    let mut world = World::new();
    let head = write_keyed(&mut world, "k", FAILED);
    let dead = write_keyed(&mut world, "k", DEAD);
    let (head_text, dead_text) = (head.to_string(), dead.to_string());
    for arguments in
        [&["--status", "dead"][..], &["--id", &dead_text], &["--type", "other"], &["--error", "NO_ROUTE"]]
    {
        let line = [&["skip", "--key", "k", "--head"], arguments].concat();
        let text = leaves(&world, &line);
        assert!(
            text.contains(&format!("is blocked by event {head}, which was not skipped")),
            "{line:?}: {text}"
        );
    }
    assert_eq!([world.row(head).status, world.row(dead).status], ["FAILED", "DEAD"]);
    says(&world, &["skip", "--key", "k", "--head", "--id", &head_text]);
    assert_eq!([world.row(head).status, world.row(dead).status], ["SKIPPED", "DEAD"]);
}

#[test]
fn skip_leaves_an_event_that_a_relay_is_sending() {
    let mut world = World::new();
    let id = write_keyed(&mut world, "k", WAITING);
    let mut relay = sending(&world, id);
    let text = leaves(&world, &["skip", "--key", "k"]);
    assert!(text.starts_with("skipped 0 events\nleft 1 event: locked by a relay"), "{text}");
    assert!(text.ends_with(&format!("the events that were left include row:{id}\n")), "{text}");
    assert_eq!(leaves_json(&world, &["skip", "--key", "k"])["unchanged"], json!([id]));
    assert_eq!(leaves_json(&world, &["skip", &id.to_string()])["left"][0]["id"], id);
    relay.batch_execute("rollback").unwrap();
    assert_eq!(says(&world, &["skip", "--key", "k"]), "skipped 1 event\n");
}

#[test]
fn commands_report_that_the_table_kept_an_event_if_a_trigger_cancels_their_change() {
    let mut world = World::new();
    let id = write(&mut world, DEAD).to_string();
    let sql = "create function keeps() returns trigger language plpgsql as 'begin return null; end';
        create trigger keeps before update or delete on event_outbox for each row execute function keeps()";
    world.sql(sql);
    for command in [
        &["skip", "--id", &id][..],
        &["retry", "--id", &id],
        &["purge", "--older-than", "0s", "--status", "dead"],
    ] {
        let document = leaves_json(&world, command);
        assert_eq!(
            [&document["changed"], &document["kept"], &document["being_sent"]],
            [0, 1, 0],
            "{document}"
        );
    }
}

/// The lock on the table lets the command read the key's first event, and makes its update wait.
#[test]
fn skip_head_leaves_a_dead_event_that_is_retried_while_the_command_runs() {
    let mut world = World::new();
    let head = write_keyed(&mut world, "k", DEAD);
    world.sql("begin; lock table event_outbox in share mode");
    let mut skip = Proc::spawn(OUTBOXD, &["skip", "--key", "k", "--head"], &world.env());
    let waiting = "select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))";
    wait_until("the command waits or has given up", DEADLINE, || {
        (world.client.execute(waiting, &[]).unwrap() > 0 || !skip.is_running()).then_some(())
    });
    world.sql("update event_outbox set status = 'FAILED', fail_count = 0; commit");
    let output = skip.wait(DEADLINE);
    assert_eq!(world.row(head).status, "FAILED", "{output:?}");
}

#[test]
fn skip_keeps_a_key_blocked_while_a_selected_event_of_that_key_is_locked() {
    let mut world = World::new();
    for rows_between in [0, 1_500] {
        world.sql("truncate event_outbox restart identity");
        let heads = [DEAD, FAILED, SCHEDULED].map(|kind| write_keyed(&mut world, "k", kind));
        write_keyed(&mut world, "k", WAITING);
        write_keyed(&mut world, "other", DEAD);
        world.insert_many("t", rows_between);
        let locked = write_keyed(&mut world, "k", WAITING);
        write_keyed(&mut world, "k", SCHEDULED);
        write_keyed(&mut world, "other", WAITING);
        let mut relay = sending(&world, locked);
        let text = leaves(&world, &["skip", "--all"]);
        assert!(
            text.contains("left 1 event: locked") && text.contains("left 4 events: a later event"),
            "{text}"
        );
        assert_eq!(heads.map(|id| world.row(id).status), ["DEAD", "FAILED", "WAITING"]);
        relay.batch_execute("rollback").unwrap();
        assert_eq!(says(&world, &["skip", "--all"]), "skipped 5 events\n");
    }
}

/// Such a trigger may archive or mark the row instead.
#[test]
fn a_row_whose_change_a_trigger_cancels_counts_towards_the_limit() {
    let mut world = World::new();
    for command in ["skip", "retry", "purge"] {
        world.sql("truncate event_outbox restart identity; drop function if exists keeps cascade");
        world.insert_many("t", 4);
        world.sql(
            "update event_outbox set status = 'DEAD';
             create function keeps() returns trigger language plpgsql as 'begin return null; end';
             create trigger keeps before update or delete on event_outbox for each row when (old.id = 1)
                 execute function keeps()",
        );
        let report =
            leaves_json(&world, &[command, "--status", "dead", "--older-than", "0s", "--limit", "2"]);
        assert_eq!([&report["changed"], &report["kept"], &report["stopped_at"]], [1, 1, 2], "{report}");
    }
}

#[test]
fn skip_takes_a_dead_event_before_a_locked_one_only_if_dead_events_do_not_block() {
    let mut world = World::new();
    write_keyed(&mut world, "k", ("status", "'DEAD'"));
    let locked = write_keyed(&mut world, "k", ("status, fail_count", "'FAILED', 1"));
    let _relay = sending(&world, locked);
    assert_eq!(leaves_json(&world, &["skip", "--all"])["changed"], 0);
    assert_eq!(leaves_json(&world, &["skip", "--all", "--on-dead", "skip"])["changed"], 1);
}

#[test]
fn a_skip_of_many_named_events_below_its_limit_reports_none_as_left() {
    let mut world = World::new();
    world.insert_many("t", 12);
    let report = json(&world, &Vec::from_iter("skip 1 2 3 4 5 6 7 8 9 10 11 12 --limit 13".split(' ')));
    assert_eq!(json!([report["changed"], report["left"], report["stopped_at"]]), json!([12, [], null]));
}

#[test]
fn skip_fails_with_the_servers_error_if_a_trigger_rejects_the_change() {
    let mut world = World::new();
    write(&mut world, DEAD);
    world.sql(
        "create function refuse() returns trigger language plpgsql as $$ begin raise 'legal hold'; end $$;
         create trigger refuse before update on event_outbox for each row execute function refuse()",
    );
    let output = world.outboxd(&["skip", "--all"]);
    assert!(output.code != Some(0) && output.stderr.contains("skipping events"), "{output:?}");
}

#[test]
fn skip_takes_the_oldest_events_of_all_statuses_over_several_pages() {
    let mut world = World::new();
    world.insert_many("t", 14_000);
    world.sql(
        "update event_outbox set status = case
             when id between 4000 and 10000 or id % 7 = 0 then 'DEAD' when id % 7 = 1 then 'FAILED' else 'WAITING' end;
         update event_outbox set ordering_key = 'key-' || id where id % 2 = 0;
         update event_outbox set event_type = 'wanted' where id % 9 = 0",
    );
    let document = leaves_json(&world, &["skip", "--type", "wanted", "--limit", "1500"]);
    assert_eq!((&document["changed"], &document["matched"]), (&json!(1500), &json!(1500)));
    let sql = "select from event_outbox where (status = 'SKIPPED') <> (id % 9 = 0 and id <= 9 * 1500)";
    assert_eq!(world.client.query(sql, &[]).unwrap().len(), 0);
}

#[test]
fn skip_by_age_counts_from_the_schedule_of_an_event_but_not_from_the_end_of_a_back_off() {
    let mut world = World::new();
    let columns = "created_at, available_at, last_retried_at, last_error";
    let rows = [
        ("null, null, null", "SKIPPED"),
        ("now() - interval '2 days', null, null", "SKIPPED"),
        ("now() + interval '1 minute', now(), 'unconfirmed x1: no confirm'", "SKIPPED"),
        ("now() - interval '1 hour', null, null", "WAITING"),
        ("now() + interval '30 days', null, null", "WAITING"),
    ];
    let ids = rows.map(|(values, _)| {
        world.insert_with("t", "{}", columns, &format!("now() - interval '7 days', {values}"))
    });
    says(&world, &["skip", "--status", "waiting,failed", "--older-than", "1d"]);
    assert_eq!(ids.map(|id| world.row(id).status), rows.map(|(_, status)| status));
    assert!(holds(&mut world, ids[2], "available_at <= now()"), "a back-off is no schedule");
}

#[test]
fn a_skipped_reminder_is_purged_by_the_time_of_its_skip() {
    let mut world = World::new();
    let id = write(&mut world, SCHEDULED);
    says(&world, &["skip", "--all"]);
    assert!(holds(&mut world, id, "available_at > now()"));
    assert_eq!(json(&world, &["purge", "--older-than", "600s"])["changed"], 0);
    assert_eq!(json(&world, &["purge", "--older-than", "0s"])["changed"], 1);
}

#[test]
fn skip_by_cause_or_error_leaves_an_event_that_was_just_retried() {
    let mut world = World::new();
    for flags in [["--cause", "unroutable"], ["--error", "312 NO_ROUTE"]] {
        world.sql("truncate event_outbox restart identity");
        let [retried, dead] = [DEAD; 2].map(|kind| write(&mut world, kind));
        says(&world, &["retry", &retried.to_string()]);
        says(&world, &[&["skip"], &flags[..]].concat());
        assert_eq!([world.row(retried).status, world.row(dead).status], ["FAILED", "SKIPPED"], "{flags:?}");
        assert_eq!(says(&world, &["skip", "--error", "retried by hand"]), "skipped 1 event\n");
    }
}

#[test]
fn a_skip_by_id_succeeds_only_if_each_event_is_skipped_afterwards() {
    let mut world = World::new();
    world.insert_many("t", 12);
    let published = write(&mut world, PUBLISHED);
    let all = Vec::from_iter("skip 1 2 3 4 5 6 7 8 9 10 11 12 13".split(' '));
    assert_eq!(leaves_json(&world, &[&all[..], &["--dry-run"]].concat())["left"][0]["id"], published);
    assert!(leaves(&world, &["skip", "1", "--status", "dead"]).contains("left event 1: it is WAITING"));

    let text = leaves(&world, &all);
    assert_eq!(
        text,
        "skipped 12 events\nleft event 13: it is PUBLISHED: finished events cannot be skipped\n"
    );
    assert_eq!(says(&world, &["skip", "1"]), "skipped 0 events\nevent 1 needs no skip: it is SKIPPED\n");
}

#[test]
fn a_limit_leaves_work_only_if_a_further_event_matches() {
    let mut world = World::new();
    for command in ["skip", "retry"] {
        world.sql("truncate event_outbox restart identity");
        for kind in [DEAD, DEAD, DEAD, DEAD, WAITING] {
            write(&mut world, kind);
        }
        let line = [command, "--status", "dead", "--limit", "2"];
        leaves(&world, &[&line[..], &["--dry-run"]].concat());
        assert!(leaves(&world, &line).contains("left further events: --limit was reached"));
        says(&world, &line);
        assert_eq!(world.count("DEAD"), 0);
    }
}

#[test]
fn skip_head_leaves_work_if_the_first_event_has_failed_and_is_due_again() {
    let mut world = World::new();
    let head = write_keyed(&mut world, "k", ("status, fail_count", "'FAILED', 1"));
    leaves(&world, &["skip", "--key", "k", "--head"]);
    assert_eq!(world.row(head).status, "FAILED");
}

#[test]
fn skip_leaves_the_predecessors_of_an_event_that_is_locked_ignored_or_damaged() {
    let mut world = World::new();
    for trigger in [None, Some("return null"), Some("raise data_corrupted")] {
        world.sql("truncate event_outbox restart identity; drop function if exists keeps cascade");
        let ids = ["k", "other", "k", "k", "other"].map(|key| write_keyed(&mut world, key, WAITING));
        let _relay = trigger.is_none().then(|| sending(&world, ids[2]));
        if let Some(body) = trigger {
            world.sql(&format!(
                "create function keeps() returns trigger language plpgsql as 'begin {body}; end';
                 create trigger keeps before update on event_outbox for each row when (old.id = {})
                     execute function keeps()",
                ids[2]
            ));
        }
        let report = leaves_json(&world, &["skip", "--all"]);
        let statuses = ids.map(|id| world.row(id).status);
        assert_eq!(statuses, ["WAITING", "SKIPPED", "WAITING", "SKIPPED", "SKIPPED"], "{trigger:?}");
        assert_eq!([&report["matched"], &report["changed"]], [5, 3], "{report}");
        assert_eq!(report["unchanged"], json!([ids[0], ids[2]]));
    }
}
