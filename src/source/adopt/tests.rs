//! Tests the guesses of `adopt` without a server. Each test describes a table's columns and values in a string.

use super::column::{Coverage, Seen, SourceColumn, joined};
use super::guess::guess;
use super::line::Line;
use super::roles::Roles;

/// Parses the description of a table, in which commas separate the columns.
/// A column is written as its name, its kind, and any of `required`, `unique`, `serial`, `cached`, `blocks`, `set`,
/// `default:VALUE` and `with:COLUMN`, which names another column of its unique index. After ` = ` come its values in
/// pending rows, the oldest first, and after a `/` those in done rows.
fn columns(table: &str) -> Vec<SourceColumn> {
    let values = |text: &str| {
        Vec::from_iter(text.split_whitespace().map(|it| (it != "null").then(|| it.replace("''", ""))))
    };
    let column = |text: &str| {
        let (definition, rows) = text.split_once(" = ").unwrap_or((text, ""));
        let (pending, done) = rows.split_once("/ ").unwrap_or((rows, ""));
        let words = Vec::from_iter(definition.split(' '));
        SourceColumn {
            name: words[0].into(),
            kind: words[1].into(),
            is_not_null: words.contains(&"required"),
            is_unique: words.contains(&"unique"),
            unique_with: words.iter().filter_map(|it| it.strip_prefix("with:")).map(Into::into).collect(),
            is_serial: words.contains(&"serial"),
            starts_set: words.contains(&"set"),
            has_clock_default: false,
            default_value: words.iter().find_map(|it| it.strip_prefix("default:")).map(Into::into),
            declared_values: Vec::new(),
            cached_sequence: words.contains(&"cached").then(|| "numbers".into()),
            has_blocks: words.contains(&"blocks"),
            seen: Seen { pending: values(pending), done: values(done), ..Seen::default() },
        }
    };
    table.split(", ").map(column).collect()
}

fn find(table: &str, key: &str, coverage: &Coverage) -> Option<Line> {
    guess(&Roles::of(&columns(table)), coverage, false).lines.into_iter().find(|line| line.key.name() == key)
}

/// Returns the SQL that `adopt` proposes for `key`, or an empty string if it proposes none.
fn line(table: &str, key: &str) -> String {
    find(table, key, &Coverage::AllPendingRows).and_then(|it| it.sql).unwrap_or_default()
}

/// Returns the SQL that `adopt` proposes for `key`. If it leaves the choice to the user, returns `#` and its first
/// candidate.
fn offer(table: &str, key: &str) -> String {
    let line = find(table, key, &Coverage::AllPendingRows).unwrap();
    line.sql.unwrap_or_else(|| format!("# {}", line.candidates[0]))
}

#[test]
fn adopt_derives_pending_and_done_from_a_boolean_or_timestamp_column_that_means_sent() {
    for (table, pending, done) in [
        ("is_sent bool", "is_sent is not true", "is_sent = true"),
        ("\"SENT\" bool required, urgent bool", "not \"SENT\"", "\"SENT\" = true"),
        ("completion_date timestamptz", "completion_date is null", "completion_date = now()"),
        ("sentonutc timestamp", "sentonutc is null", "sentonutc = now() at time zone 'UTC'"),
        (
            "sent bool required, sent_at timestamp",
            "not sent and sent_at is null",
            "sent = true, sent_at = now()",
        ),
    ] {
        // `adopt` prints `done` as a comment for these empty tables, because their pollers may delete the sent rows.
        assert_eq!(
            [line(table, "pending"), offer(table, "done")],
            [pending, &format!("# {done}")],
            "{table}"
        );
    }
    assert_eq!(line("sent bool required = false / true", "done"), "sent = true");
}

#[test]
fn adopt_leaves_pending_and_done_unset_if_no_column_clearly_means_sent() {
    for (table, states) in [
        ("payload json", ""),
        ("status text", "status"),
        ("\"DeliveryState\" number, sent_at timestamp", "\"DeliveryState\", sent_at"),
        ("published number", "published"),
        ("unpublished bool", "unpublished"),
        ("published bool set", "published"),
        ("type enum, step enum", "step"),
        ("sent_time timestamp required", "sent_time"),
        ("published_at timestamp set", "published_at"),
        ("last_processed_at timestamp", ""),
        ("sent_at timestamp, handled_at timestamp", "sent_at, handled_at"),
        ("sent_at timestamp, is_cancelled bool", "sent_at, is_cancelled"),
    ] {
        assert_eq!([line(table, "pending"), line(table, "done")], ["", ""], "{table}");
        let columns = columns(table);
        assert_eq!(joined(&Roles::of(&columns).states, |it| it.name.clone(), ", "), states);
    }
}

#[test]
fn adopt_tests_a_due_time_in_pending_and_asks_if_only_unsent_rows_lack_one() {
    let nullable = "not sent and (send_at is null or send_at <= now())";
    for (due, expected) in [
        ("send_at timestamptz required = future / past", "not sent and send_at <= now()"),
        ("send_at timestamptz = null / null", nullable),
        ("send_at timestamptz = future / past", nullable),
        ("send_at timestamp = null future / null past", nullable),
        ("send_at timestamptz = null / past", "# not sent and send_at <= now()"),
        ("send_at_utc timestamp required", "not sent and send_at_utc at time zone 'UTC' <= now()"),
    ] {
        assert_eq!(offer(&format!("sent bool required = false / true, {due}"), "pending"), expected, "{due}");
    }
    let due = "send_at timestamptz required";
    assert_eq!(offer(due, "pending"), "# send_at <= now()");
    assert_eq!(
        offer(&format!("status text default:NEW, {due}"), "pending"),
        "# status = 'NEW' and send_at <= now()"
    );
}

#[test]
fn adopt_picks_the_column_for_each_source_setting_by_name_and_type() {
    for (table, key, expected) in [
        ("aggregate_type text, topic text, \"MessageType\" text", "event_type", "\"MessageType\""),
        ("content_type text, type number", "event_type", ""),
        ("event text, body text", "event_type", "event"),
        ("event text", "event_type", ""),
        ("error_message text, metadata jsonb", "payload", ""),
        ("payload oid", "payload", "payload"),
        ("message_type text, type text", "event_type", "type"),
        ("message text, event_data_json text", "payload", "event_data_json"),
        ("id uuid unique, event_id uuid", "event_id", "id"),
        ("id uuid unique, message_id text unique", "event_id", "message_id"),
        ("id number unique, order_id uuid unique", "event_id", ""),
        ("created_at timestamp, n number serial", "order_by", "n"),
        ("id number, occurred_on timestamp", "order_by", "occurred_on, id"),
        ("id uuid, updated_at timestamp", "order_by", ""),
        ("created_at timestamp", "created_at", "created_at"),
        ("created_utc timestamp", "created_at", "created_utc at time zone 'UTC'"),
        ("published_at timestamp, publish_at timestamp", "available_at", ""),
        ("created_at timestamptz, send_at timestamptz", "created_at", "greatest(created_at, send_at)"),
        ("lock_expires_at timestamp, sent bool", "expired_at", ""),
    ] {
        assert_eq!(line(table, key), expected, "{key} of {table}");
    }
}

#[test]
fn adopt_leaves_pending_unset_if_the_old_poller_may_also_filter_on_another_column() {
    for (column, condition) in [
        ("retry_count number required = 0 5 / 0", "retry_count < 5"),
        ("attempts number = 3 3 / 0", "coalesce(attempts, 0) < 3"),
        ("tries number required = 0 1, max_tries number = 3 3", "tries < max_tries"),
        ("error text = null timeout", "error is null"),
        ("held bool = false true", "held = false"),
        ("held bool = true true / false", "held = false"),
        ("is_held number = 0 1", "is_held = 0"),
        ("queue_name text = a a / b", "queue_name = 'a'"),
        ("outcome text = NEW POISON", "outcome = 'NEW'"),
        ("due_at timestamptz = past future", "(due_at is null or due_at <= now())"),
        ("stopped_at timestamptz = past past / null", "stopped_at is null"),
    ] {
        let table = format!("sent bool required = false false / true, {column}");
        assert_eq!(offer(&table, "pending"), format!("# not sent and {condition}"));
        assert_eq!(line(&table, "done"), "sent = true");
    }
}

#[test]
fn adopt_warns_of_due_times_and_attempts_in_a_table_without_a_mark() {
    for (table, first_candidate, remark) in [
        (
            "due_at timestamptz = null future",
            "(due_at is null or due_at <= now())",
            "a future time in due_at",
        ),
        ("tries number required = 0 5", "tries < 5", "earlier attempts"),
        (
            "dead bool required = false true, tries number required = 0 5",
            "not dead and tries < 5",
            "earlier attempts",
        ),
        ("due_at timestamptz", "(due_at is null or due_at <= now())", "also filters on due_at"),
        (
            "status text = SENT NEW, due_at timestamptz = past future",
            "status = 'NEW' and (due_at is null or due_at <= now())",
            "also filters on due_at",
        ),
        ("created_at timestamptz = past", "true", "no column says whether a row was sent"),
    ] {
        let pending = find(table, "pending", &Coverage::AllPendingRows).unwrap();
        assert_eq!(pending.candidates[0], first_candidate, "{table}");
        assert!(pending.remarks.last().unwrap().contains(remark), "{table}: {:?}", pending.remarks);
    }
}

#[test]
fn adopt_sets_the_pending_condition_if_the_other_columns_only_describe_the_event() {
    for column in [
        "retries number = 0 0 / 4, max_retries number = 5 3 / 5",
        "error text = null '' / timeout",
        "urgent bool = false false / true false",
        "queue text = a a / a",
        "aggregate_type enum = order user, target_id text = a b, priority number = 0 1",
        "updated_at timestamptz = past null, attempted_at timestamptz = null null / past",
    ] {
        let table = format!("sent bool required = false false / true, {column}");
        assert_eq!(line(&table, "pending"), "not sent", "{column}");
    }
}

#[test]
fn adopt_suggests_pending_and_done_expressions_from_the_values_in_status_columns() {
    let zero = "sent_at < '1971-01-01'";
    for (table, pending, done) in [
        ("sent_at timestamptz = zero / past", &*format!("# (sent_at is null or {zero})"), "sent_at = now()"),
        ("sent_at timestamptz required = zero past", &format!("# {zero}"), "# sent_at = now()"),
        (
            "status text = FAILED SENT PENDING, sent_at timestamp",
            "# status = 'PENDING'",
            "# status = 'SENT', sent_at = now()",
        ),
        ("written_at timestamp = past null", "# written_at is null", "# delete"),
        ("published number = 1 0", "# published = 0", "# published = 1"),
        ("published_at text = 2026-03-01 null", "# published_at is null", "# delete"),
        ("state text = {\"a\":1} a@b.example https://a.example/token null", "# state is null", "# delete"),
        ("payload json", "# true", "# delete"),
        ("sent_time timestamp required = past", "# true", "# delete"),
    ] {
        assert_eq!([offer(table, "pending"), offer(table, "done")], [pending, done], "{table}");
    }
}

fn candidates(table: &str, key: &str) -> Vec<String> {
    find(table, key, &Coverage::AllPendingRows).unwrap().candidates
}

#[test]
fn adopt_suggests_no_pending_condition_that_would_resend_old_rows() {
    for (table, expected) in [
        ("state number = 2 2 2", &[][..]),
        ("state number = 2 2 1", &["state = 1"]),
        ("state number = 3 2 2 1", &["state = 1"]),
        ("state number default:0 = 0 0 2", &["state = 0"]),
        ("status text default:ACTIVE = ACTIVE ACTIVE", &[]),
        ("status text = SHIPPED SHIPPED SENT TODO", &["status = 'TODO'"]),
        ("status text = SENT TODO TODO", &["status = 'TODO'"]),
        ("published number = 0 0 1", &["published = 0"]),
        ("is_new_style bool = true true", &[]),
        ("status bool = true false", &[]),
        ("status text = SENT, deleted_at timestamp = null", &[]),
        ("status text = SENT, sent_at timestamp = null", &[]),
        (
            "status text required = SENT, sent_at timestamp = past",
            &["(status not in ('SENT') or sent_at is null)", "sent_at is null"],
        ),
        ("failed_at timestamp = null past", &["failed_at is null", "true"]),
        ("failed_at timestamp = null", &["true"]),
        (
            "sent_at timestamp = null, failed_at timestamp = null",
            &["sent_at is null and failed_at is null", "sent_at is null"],
        ),
    ] {
        assert_eq!(candidates(table, "pending"), expected, "{table}");
    }
}

#[test]
fn the_status_of_the_oldest_rows_is_a_candidate_for_done() {
    assert_eq!(candidates("state number = 2 2 1", "done"), ["state = 2", "delete"]);
    assert_eq!(candidates("state number = 2 2", "done"), ["state = 2", "delete"]);
    assert_eq!(candidates("status text default:TODO = TODO TODO", "done"), ["delete"]);
    assert_eq!(candidates("is_new_style bool = true false", "done"), ["delete"]);
}

#[test]
fn a_column_that_is_null_in_every_row_is_neither_payload_nor_type() {
    let table = "payload jsonb = null, tags jsonb = null, body jsonb = {}, type text = null, label text = a";
    assert_eq!(candidates(table, "payload"), ["body"]);
    assert_eq!(candidates(table, "event_type"), ["label"]);
}

#[test]
fn adopt_leaves_pending_unset_if_rows_that_it_did_not_read_could_change_the_condition() {
    let is_open = |table, coverage| find(table, "pending", &coverage).unwrap().sql.is_none();
    assert!(is_open("sent bool", Coverage::Unread("timeout".into())));
    assert!(is_open("sent bool = false, retries number = 0", Coverage::FirstPendingRows));
    assert!(!is_open("sent bool = false", Coverage::FirstPendingRows));
}

#[test]
fn adopt_orders_by_a_version_column_first_if_that_column_numbers_each_keys_events() {
    for (columns, expected) in [
        ("aggregate_id text, aggregate_version number", "aggregate_version, created_at"),
        ("aggregate_id text = a a, aggregate_version number = 1 1", "aggregate_version, created_at"),
        ("aggregate_id text = a a b, version number = 1 2 1", "# created_at"),
        ("aggregate_id text, version number with:aggregate_id", "version, created_at"),
        ("aggregate_id text, version number with:aggregate_type with:aggregate_id", "version, created_at"),
        ("aggregate_id text, event_version number with:aggregate_id with:event_type", "# created_at"),
        ("aggregate_id text, version number with:tenant_id", "# created_at"),
        ("aggregate_id text = a a b, event_version number = 1 1 1", "created_at"),
        ("aggregate_id text = a a a, event_version number = 1 1 2", "# created_at"),
        ("aggregate_id text = a b, version number = 1 1", "# created_at"),
        ("aggregate_id text = a a, aggregate_version number = 1 null", "# created_at"),
        ("aggregate_version number = 1 2", "# created_at"),
        ("id number, version number = 1 2", "# created_at, id"),
        ("sequence number = 1 2", "sequence, created_at"),
        ("sequence number = 0 1 0", "# created_at"),
        ("id number serial, aggregate_id text, aggregate_version number", "id"),
        (
            "id number serial cached, aggregate_id text, aggregate_version number",
            "aggregate_version, created_at, id",
        ),
    ] {
        assert_eq!(offer(&format!("created_at timestamptz, {columns}"), "order_by"), expected, "{columns}");
    }
}

#[test]
fn adopt_leaves_a_setting_unset_if_the_matching_column_holds_unexpected_values() {
    for (table, key, expected) in [
        ("payload text = a null", "payload", "# payload"),
        ("payload text = a / null", "payload", "payload"),
        ("payload bytea = 0a03616263 1203", "payload", "# payload"),
        ("payload bytea = 61ff61", "payload", "# payload"),
        ("payload bytea = 7b0a22c3", "payload", "payload"),
        ("payload jsonb = \"text\"", "payload", "# payload #>> '{}'"),
        ("payload text = eyJhIjoxfQ==", "payload", "# decode(payload, 'base64')"),
        ("body json = {}, data json = {}", "payload", "# body"),
        ("payload number = 7", "payload", "# payload::oid"),
        ("data json = {\"type\":1,\"body\":2}", "payload", "# data ->> 'body'"),
        ("data text = {\"type\":1,\"body\":2}", "event_type", "# data::json ->> 'type'"),
        ("type text, data json = {\"body\":2}", "payload", "data"),
        ("type text = a null", "event_type", "# type"),
        ("note text = a, event_key text = a", "event_type", "# event_key"),
        ("headers text = {\"a\":1} null", "headers", "headers"),
        ("headers text = {a=1}", "headers", "# headers"),
        ("headers jsonb = [1]", "headers", "# headers"),
        (
            "traceparent text = 7",
            "headers",
            "# jsonb_strip_nulls(jsonb_build_object('traceparent', nullif(traceparent, '')))",
        ),
        ("routing_key text = a null", "routing_key", "routing_key"),
        ("headers bytea = 7b7d", "headers", "# convert_from(headers, 'UTF8')"),
        (
            "status text default:NEW = NEW NEW FAILED, sent_at timestamptz = past past null",
            "pending",
            "# sent_at is null",
        ),
        (
            "status text default:NEW = NEW NEW FAILED, sent_at timestamptz = past past null",
            "done",
            "# sent_at = now()",
        ),
        ("routing_key text = '' a", "routing_key", "routing_key"),
        ("exchange text = '' a, routing_key text = ''", "routing_key", "routing_key"),
        ("type text, topic text", "routing_key", "# topic"),
        ("sent bool, expires_at timestamptz = future null / past", "expired_at", "# expires_at"),
        ("sent bool, expires_at timestamptz = null / future", "expired_at", "# expires_at"),
        ("status text, expires_at timestamptz", "expired_at", "# expires_at"),
        ("status text, expired_at timestamptz", "expired_at", "# expired_at"),
    ] {
        assert_eq!(offer(table, key), expected, "{key} of {table}");
    }
}

#[test]
fn adopt_offers_an_id_column_that_has_no_unique_index() {
    let event_id = |table| find(table, "event_id", &Coverage::AllPendingRows);
    assert_eq!(offer("id number serial, event_id text = a b", "event_id"), "# event_id");
    assert_eq!(candidates("message_id uuid, event_ulid text", "event_id"), ["message_id", "event_ulid"]);
    let beside_unique = event_id("id uuid unique, event_id text").unwrap();
    assert!(beside_unique.remarks.concat().contains("sends event_id as the message id"));
    assert!(event_id("event_id text unique").unwrap().remarks.is_empty());
    for table in ["event_id number", "order_id uuid", "event_id text = null"] {
        assert!(event_id(table).is_none(), "{table}");
    }
}

#[test]
fn adopt_does_not_rely_on_a_time_that_may_be_filled_at_the_insert() {
    for (table, expected) in [
        ("sent bool required = / true, sent_at timestamp = / past", "# not sent"),
        (
            "sent bool required = false / true, sent_at timestamp = null / past",
            "not sent and sent_at is null",
        ),
        ("status text = SENT NEW, sent_at timestamp = past past", "# status = 'NEW'"),
        (
            "status text = SENT FAILED, sent_at timestamp = past past",
            "# (status not in ('FAILED', 'SENT') or status is null or sent_at is null)",
        ),
        ("sent_at timestamp set = past null", "# sent_at is null"),
    ] {
        assert_eq!(offer(table, "pending"), expected, "{table}");
    }
    assert_eq!(candidates("sent_at timestamp set = past", "pending"), [""; 0]);
}

#[test]
fn a_poller_that_has_kept_up_gets_its_condition_with_a_remark() {
    for (rows, has_remark) in [("/ past", true), ("null / past", false)] {
        let pending =
            find(&format!("sent_at timestamp = {rows}"), "pending", &Coverage::AllPendingRows).unwrap();
        assert_eq!(pending.sql.unwrap(), "sent_at is null");
        assert_eq!(pending.remarks.concat().contains("filled at the insert"), has_remark, "{rows}");
    }
}

#[test]
fn a_mark_counts_as_used_only_if_the_rows_show_it() {
    for (column, unused, used) in [
        ("published bool", "false", "false / true"),
        ("sent_at timestamp", "null", "/ past"),
        ("sent_at timestamp", "", "/ past"),
        ("sent_at timestamp = past, published bool", "false", "true"),
        ("sent_at timestamp set", "past", "past null"),
        ("status text", "NEW", "SENT"),
        ("status text default:SENT", "SENT", "SENT NEW"),
        ("state number default:0", "0", "2"),
        ("state number", "0", "2 0"),
    ] {
        let has_no_mark = |rows| {
            guess(&Roles::of(&columns(&format!("{column} = {rows}"))), &Coverage::AllPendingRows, false)
                .has_no_mark
        };
        assert_eq!([has_no_mark(unused), has_no_mark(used)], [true, false], "{column}");
    }
}

#[test]
fn marks_that_disagree_are_named_and_get_no_candidate() {
    for (table, names) in [
        ("sent bool required = false false / true, sent_at timestamp = past null / past", "sent and sent_at"),
        ("sent bool required = false / true, sent_at timestamp = past / past", "sent and sent_at"),
        ("sent_at timestamp = past past, delivered_at timestamp = past null", "sent_at and delivered_at"),
        ("published bool = false, sent bool = true, due_at timestamp = past", "published and sent"),
        ("status text = SENT SENT NEW, delivered_at timestamp = past null null", "status and delivered_at"),
        ("state number = 1 1 0, delivered_at timestamp = null null null", "state and delivered_at"),
        ("state number default:0 = 1 1, delivered_at timestamp = null null", "state and delivered_at"),
        ("status text = SENT DELIVERED, delivered_at timestamp = null past", "status and delivered_at"),
        ("status text = DELIVERED SENT, delivered_at timestamp = past null", "status and delivered_at"),
        ("status text = SENT NEW NEW, sent_at timestamp = past past null", "status and sent_at"),
        ("state number = 2 2 0, delivered_at timestamp = past null null", "state and delivered_at"),
    ] {
        for (key, clause) in [("pending", "WHERE"), ("done", "SET")] {
            let line = find(table, key, &Coverage::AllPendingRows).unwrap();
            assert!(line.sql.is_none() && line.candidates.is_empty(), "{key} of {table}");
            let remarks = line.remarks.concat();
            assert!(remarks.contains(names) && remarks.contains(clause), "{table}: {remarks}");
        }
    }
}

#[test]
fn an_unmarked_row_that_failed_or_waits_is_no_disagreement() {
    for table in [
        "state number = 2 1 0, sent_at timestamp = null past null",
        "state number = 0 1 0, sent_at timestamp = null past null",
        "status text = PENDING PENDING, sent_at timestamp = null null",
        "state number default:0 = 0 0, sent_at timestamp = null null",
    ] {
        let remarks = find(table, "pending", &Coverage::AllPendingRows).unwrap().remarks.concat();
        assert!(!remarks.contains("disagree"), "{table}: {remarks}");
    }
}

#[test]
fn marks_that_agree_are_set_together() {
    let backlog = "state number = 2 0 0, sent_at timestamp = past null null";
    assert_eq!(offer(backlog, "done"), "# state = 2, sent_at = now()");
    let agreeing = "sent bool = false / true, sent_at timestamp = null / past";
    assert_eq!(line(agreeing, "done"), "sent = true, sent_at = now()");
}

#[test]
fn adopt_only_offers_an_order_by_a_format_version_or_by_ids_that_may_come_in_blocks() {
    for (table, expected) in [
        ("id number, aggregate_id text = a a, event_version number = 2 1", &["id", "event_version, id"][..]),
        ("created_at timestamp, id number serial blocks", &["created_at, id", "id"]),
        ("created_at timestamp, id number serial cached", &["created_at, id", "id"]),
        ("id number", &["id"]),
        ("id uuid", &[]),
        ("id uuid, creation_time number", &["creation_time"]),
    ] {
        assert_eq!(candidates(table, "order_by"), expected, "{table}");
    }
}

#[test]
fn adopt_offers_to_wait_for_a_possible_due_time_although_no_row_waits() {
    for table in ["eta timestamptz", "eta timestamptz = past"] {
        assert_eq!(candidates(table, "pending"), ["(eta is null or eta <= now())", "true"]);
    }
    assert_eq!(candidates("updated_at timestamptz, last_tried_at timestamptz", "pending"), ["true"]);
    for (time, expected) in [
        ("next_try timestamptz = / past", "# not sent and (next_try is null or next_try <= now())"),
        ("scheduled_on date", "# not sent and (scheduled_on is null or scheduled_on <= now())"),
        ("due_date date", "# not sent and (due_date is null or due_date <= now())"),
        ("send_on date", "# not sent and (send_on is null or send_on <= now())"),
        ("due_at number = / 1799100694", "# not sent and (due_at is null or to_timestamp(due_at) <= now())"),
        (
            "next_attempt_at number = 1799100694 / 0",
            "# not sent and (next_attempt_at is null or to_timestamp(next_attempt_at) <= now())",
        ),
        ("due_at number = / null", "# not sent"),
        ("amount_due number = / 1200", "not sent"),
        ("retry_count number = / null", "not sent"),
        ("last_retry_at number = / 1799100694", "not sent"),
        ("birth_date date", "not sent"),
        ("send_at text = / 2026-03-01", "# not sent"),
        ("keep_until timestamptz = / future", "not sent"),
        ("locked_at timestamptz = / past", "not sent"),
    ] {
        assert_eq!(offer(&format!("sent bool required = / true, {time}"), "pending"), expected);
    }
}

#[test]
fn the_ordering_key_is_always_left_to_the_user() {
    for (table, expected) in [
        ("id number serial", &["'all'"][..]),
        ("id number serial, aggregate_id text", &["'all'", "aggregate_id"]),
        ("id number serial, partition_key text = '' a", &["'all'", "nullif(partition_key, '')"]),
        ("sequence number = 1 2", &["'all'"]),
        // One key for all would send every aggregate's first version before any second one.
        ("aggregate_id text, aggregate_version number", &["aggregate_id"]),
    ] {
        assert_eq!(line(table, "ordering_key"), "", "{table}");
        assert_eq!(candidates(table, "ordering_key"), expected, "{table}");
    }
}

#[test]
fn done_raises_a_version_only_if_the_name_or_the_rows_show_an_optimistic_lock() {
    let plain = "sent = true";
    let raising = "sent = true, version = version + 1";
    for (column, expected) in [
        ("lock_version number = 0 / 0", &["sent = true, lock_version = lock_version + 1"][..]),
        ("version number = 0 0 / 1 1 3", &[raising]),
        ("version number = 0 / 0 1 1 1", &[raising]),
        ("version number = 1 / 2 3 4 9", &[plain, raising]),
        ("version number = 1 / 1 1 1 2", &[plain]),
        ("version number = 1 / 2", &[raising]),
        ("version number = 0 2 / 1", &[plain, raising]),
        ("version number = / 1", &[plain, raising]),
        ("version number default:0 = / 1", &[plain, raising]),
        ("version number = / 0", &[plain]),
        ("version number default:1 = / 1", &[plain]),
        ("version number = 1 / 1 2", &[plain]),
        ("version number with:aggregate_id = 1 / 2", &[plain]),
        ("event_version number = 1 / 2", &[plain]),
    ] {
        let done = find(&format!("sent bool = false / true, {column}"), "done", &Coverage::AllPendingRows);
        let done = done.unwrap();
        assert_eq!(Vec::from_iter(done.choices()), expected, "{column}");
        assert_eq!(done.sql.is_some(), expected.len() == 1, "{column}");
    }
    assert_eq!(
        candidates("status text = SENT NEW, version number = 1 0", "done"),
        ["status = 'SENT'", "delete", "status = 'SENT', version = version + 1"]
    );
    assert_eq!(candidates("lock_version number", "done"), ["delete"]);
}

#[test]
fn a_time_that_is_kept_as_a_number_is_read_in_the_unit_that_its_values_show() {
    for (column, key, expected) in [
        ("created_at number = 1799100694", "created_at", "to_timestamp(created_at)"),
        ("creation_time number = 1799100694000", "created_at", "to_timestamp(creation_time / 1000.0)"),
        ("created number = 1799100694000000", "created_at", "to_timestamp(created / 1000000.0)"),
        ("expires_at number = 0 1799100694", "expired_at", "# to_timestamp(expires_at)"),
        (
            "send_at number = 1799100694000",
            "pending",
            "# not sent and (send_at is null or to_timestamp(send_at / 1000.0) <= now())",
        ),
        ("send_at number = 7", "pending", "# not sent"),
    ] {
        assert_eq!(offer(&format!("sent bool required = false / true, {column}"), key), expected);
    }
    for unclear in ["created_at number", "created_at number = 1799100694 1799100694000"] {
        let in_each_unit = [
            "to_timestamp(created_at)",
            "to_timestamp(created_at / 1000.0)",
            "to_timestamp(created_at / 1000000.0)",
        ];
        assert_eq!(candidates(unclear, "created_at"), in_each_unit, "{unclear}");
    }
    assert_eq!(offer("created_at text", "created_at"), "# created_at::timestamptz");
    assert!(find("created_by text", "created_at", &Coverage::AllPendingRows).is_none());
}

#[test]
fn created_at_is_left_open_beside_a_time_that_may_be_a_due_time() {
    let table = "sent bool, created_at timestamptz";
    assert_eq!(line(&format!("{table}, updated_at timestamptz"), "created_at"), "created_at");
    assert_eq!(
        candidates(&format!("{table}, due_at timestamptz"), "created_at"),
        ["greatest(created_at, due_at)", "created_at"]
    );
}

#[test]
fn only_a_time_that_is_taken_as_a_moment_needs_a_zone() {
    for (column, needs_zone) in [
        ("created_at timestamp", true),
        ("send_at timestamp", true),
        ("due_at timestamp", true),
        ("scheduled_on date", true),
        ("expires_at timestamp", true),
        ("created_at text", true),
        ("created_at timestamptz", false),
        ("created_utc timestamp", false),
        ("updated_at timestamp", false),
    ] {
        let columns = columns(&format!("sent_at timestamp = null / past, {column}"));
        let zoneless = guess(&Roles::of(&columns), &Coverage::AllPendingRows, false).zoneless;
        let expected = Vec::from_iter(needs_zone.then(|| columns[1].name.clone()));
        assert_eq!(zoneless, expected, "{column}");
    }
}

#[test]
fn no_column_for_a_header_or_a_property_is_dropped() {
    assert!(line("headers jsonb = {}, traceparent text = null", "headers").contains("traceparent"));

    let offered = candidates("headers jsonb, reply_to text, priority number", "headers");
    let mentions = |word| Vec::from_iter(offered.iter().map(|sql| sql.contains(word)));
    assert_eq!(mentions("headers"), [true, true, true]);
    assert_eq!(mentions("x-outboxd-reply-to"), [true, true, false]);
    assert_eq!(mentions("x-outboxd-priority"), [false, true, false]);

    let columns = columns("headers text = {a=1}");
    let for_tenants = guess(&Roles::of(&columns), &Coverage::AllPendingRows, true).lines;
    let headers = for_tenants.iter().find(|line| line.key.name() == "headers").unwrap();
    assert!(headers.sql.is_none() && headers.candidates[0].contains("(headers)"));
    assert!(headers.candidates.iter().all(|sql| sql.contains("{schema}")));
}
