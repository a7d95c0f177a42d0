//! The groups of dead and refused events in `status`, and the commands that retry them.

use serde_json::json;

use super::{DEAD, json, says, write};
use crate::world::{World, database_env, run_in_shell};

/// Writes events that have failed, each under a key of its own, and returns their ids.
fn refused(world: &mut World, status: &str, event_type: &str, errors: &[Option<&str>]) -> Vec<i64> {
    let sql = "insert into event_outbox
            (event_id, event_type, payload, ordering_key, status, fail_count, last_error, available_at)
        select left(gen_random_uuid()::text, 26), $1, '{}', gen_random_uuid(), $2, 1, error, now() + interval '1 hour'
        from unnest($3::text[]) as error
        returning id";
    let rows = world.client.query(sql, &[&event_type, &status, &errors]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Pastes each `retry` command of a group into a shell. Returns the events that each retried, and checks the printed count.
fn retried_by_printed_commands(world: &mut World) -> Vec<Vec<i64>> {
    let text = says(world, &["status"]);
    let lines = Vec::from_iter(text.lines());
    world.sql("create table before as select id, status, last_error from event_outbox");
    let mut groups = Vec::new();
    for pair in lines.windows(2) {
        let Some(arguments) = pair[1].strip_prefix("    outboxd retry ") else { continue };
        let script = format!("outboxd retry {arguments}");
        let output = run_in_shell(&script, &database_env(&world.database.url));
        assert_eq!(output.code, Some(0), "{script}: {output:?}");
        // The retry is undone, so that the next command finds the table as `status` saw it.
        let undo =
            "update event_outbox set status = before.status, last_error = before.last_error, fail_count = 1
            from before where before.id = event_outbox.id and fail_count = 0 returning before.id";
        let mut ids: Vec<i64> = world.client.query(undo, &[]).unwrap().iter().map(|row| row.get(0)).collect();
        assert!(pair[0].starts_with(&format!("  {} ", ids.len())), "{script}: {text}");
        ids.sort_unstable();
        groups.push(ids);
    }
    groups.sort_unstable();
    groups
}

#[test]
fn events_are_grouped_by_status_type_and_cause_whatever_their_routing_key() {
    let mut world = World::new();
    let unbound = |exchange: &str, id: u32| {
        format!(
            "NO_ROUTE (312): no queue is bound to exchange \"{exchange}\" for routing key \"o.{id}\"; bind one"
        )
    };
    let shop = [1, 2, 3].map(|id| unbound("shop", id));
    let shop = shop.each_ref().map(|text| Some(text.as_str()));
    let expected = [
        refused(&mut world, "DEAD", "order.paid", &shop),
        refused(&mut world, "FAILED", "order.paid", &shop[..2]),
        refused(&mut world, "DEAD", "order.paid.late", &shop[..1]),
        refused(&mut world, "DEAD", "order.paid", &[Some(&unbound("bank", 1))]),
    ];
    let text = says(&world, &["status"]);
    assert!(text.contains("\n  3 DEAD order.paid: for example NO_ROUTE (312): no queue"), "{text}");
    let (_, keys) = text.split_once("\nblocked keys 7,").unwrap();
    assert_eq!(keys.matches("NO_ROUTE").count(), 2, "{text}");
    assert_eq!(retried_by_printed_commands(&mut world), expected);
}

#[test]
fn each_retry_command_printed_by_status_matches_its_group_of_events_despite_special_characters() {
    let mut world = World::new();
    let long_type = "long".repeat(100);
    let mut dead =
        |event_type: &str, errors: &[Option<&str>]| refused(&mut world, "DEAD", event_type, errors);
    let expected = [
        dead("it's $(exit 1) `x`", &[Some("\"it's\" $HOME \\ %_")]),
        dead("--all", &[Some("--dry-run")]),
        dead("two\nlines\u{202e}", &[Some("red\u{1b}[31m\nand more")]),
        dead("a_%", &[Some("why")]),
        dead("abc", &[Some("why")]),
        dead(&long_type, &[Some("why")]),
        dead("", &[Some("event_type is empty")]),
        // No filter can tell the events of these groups apart.
        [dead("star*", &[Some("why")]), dead("starry", &[Some("why"), Some("why")])].concat(),
    ];
    assert_eq!(retried_by_printed_commands(&mut world), expected);
}

#[test]
fn errors_that_no_filter_can_separate_share_one_group() {
    let mut world = World::new();
    let expected = [
        refused(&mut world, "DEAD", "a", &[Some("full"), Some("not full"), Some("not full")]),
        refused(&mut world, "DEAD", "b", &[None, Some("full")]),
    ];
    assert_eq!(retried_by_printed_commands(&mut world), expected);
}

#[test]
fn a_retry_command_names_the_reason_only_if_that_selects_the_same_events() {
    let (unbound, missing) = ("NO_ROUTE (312): no queue is bound", "NO_ROUTE (312): there is no queue");
    let cases: [(&[&str], &[&str]); 7] = [
        (&[unbound, unbound], &["--cause unroutable"]),
        (&[unbound, "payload_max is 9"], &["--cause too_large", "--cause unroutable"]),
        (&["unconfirmed x1: the broker blocks publishers"], &["--cause no_confirm"]),
        (&["unconfirmed x2: connection lost: reset"], &["--cause connection"]),
        (&[unbound, missing], &[&format!("--error '{unbound}'"), &format!("--error '{missing}'")]),
        (&["set by hand"], &["--error 'set by hand'"]),
        // `retry` refuses the name of a reason as `--error`.
        (&["Denied"], &[""]),
    ];
    let mut world = World::new();
    for (errors, expected) in cases {
        world.sql("delete from event_outbox; drop table if exists before");
        let ids = refused(&mut world, "DEAD", "t", &Vec::from_iter(errors.iter().copied().map(Some)));
        let status = json(&world, &["status"]);
        let groups = status["refusals"]["groups"].as_array().unwrap();
        let commands = groups.iter().map(|group| group["retry"].as_str().unwrap());
        let filters =
            commands.map(|command| command.strip_prefix("outboxd retry --status dead --type t").unwrap());
        let mut filters = Vec::from_iter(filters.map(str::trim_start));
        filters.sort_unstable();
        assert_eq!(filters, expected, "{errors:?}");
        assert_eq!(retried_by_printed_commands(&mut world).concat(), ids, "{errors:?}");
    }
}

#[test]
fn status_says_that_a_queue_is_full_only_while_nacked_events_wait() {
    let mut world = World::new();
    let warnings = |world: &World| json(world, &["status"])["warnings"].to_string();
    refused(&mut world, "FAILED", "a", &[Some("NO_ROUTE (312): there is no queue")]);
    assert_eq!(warnings(&world), "[]");

    let nacked = Some("nacked by the broker: a queue is full or not available");
    refused(&mut world, "FAILED", "b", &[nacked, nacked]);
    let text = says(&world, &["status"]);
    for part in ["\nwarning: a queue is full or not available", "2 events", "rabbitmqctl list_queues -p "] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    assert!(warnings(&world).contains("a queue is full"));

    says(&world, &["retry", "--status", "failed"]);
    assert_eq!(warnings(&world), "[]");
}

#[test]
fn status_json_gives_each_group_of_failures_with_its_counts_and_retry_command() {
    let mut world = World::new();
    let [retried, late, _] = [DEAD; 3].map(|kind| write(&mut world, kind));
    says(&world, &["retry", &retried.to_string()]);
    world.sql(&format!("update event_outbox set expired_at = now() where id = {late}"));
    let group = json!({
        "status": "DEAD",
        "event_type": "some.type",
        "last_error": "312 NO_ROUTE",
        "count": 2,
        "past_deadline": 1, "erased": 0,
        "retry": "outboxd retry --status dead --type some.type --cause unroutable",
    });
    assert_eq!(
        json(&world, &["status"])["refusals"],
        json!({ "groups": [group], "others": 0, "more": false })
    );

    for number in 0..12 {
        refused(&mut world, "DEAD", &format!("type {number}"), &[Some("why")]);
    }
    assert_eq!(json(&world, &["status"])["refusals"]["others"], 3);
}
