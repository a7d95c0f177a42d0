//! What `adopt` learns from the rows, and the candidates that it prints.

use super::{adopt, application, choosing, in_order, relayed, says, unordered};

const TRACEPARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

#[test]
fn adopt_suggests_a_pending_condition_that_excludes_abandoned_rows() {
    let (world, queue) = application(
        "create table outbox (payload text, sent_at timestamptz, retries int not null, error text,
            type text default 'QUEUE');
        insert into outbox select 'old', now(), 0 from generate_series(1, 7000);
        insert into outbox values ('new', null, 0, null), ('given up', null, 5, 'secret')",
    );
    let output = adopt(&world, "outbox");
    says(
        &output.stderr,
        &[
            "at most 2 rows",
            "pending is left for you to fill in: retries shows earlier attempts for some pending rows",
        ],
    );
    assert!(!format!("{output:?}").contains("secret"), "{output:?}");
    assert_eq!(relayed(&world, &queue, &choosing(&unordered(&output.stdout), &["pending = "])), ["new"]);
}

#[test]
fn adopt_treats_a_zero_timestamp_as_not_sent_and_as_no_deadline() {
    let (world, queue) = application(
        "create table outbox (payload text, sent_at timestamptz, expires_at timestamptz, n serial,
            type text default 'QUEUE');
        insert into outbox values ('old', now(), null), ('go', '0001-01-01', '0001-01-01'),
            ('npgsql', '-infinity', '-infinity'), ('late', null, now() - interval '1 day'),
            ('in time', null, now() + interval '1 day')",
    );
    let file = choosing(&in_order(&adopt(&world, "outbox").stdout), &["pending = ", "expired_at = "]);
    assert_eq!(relayed(&world, &queue, &file), ["go", "npgsql", "in time"]);
}

#[test]
fn adopt_escapes_status_values_and_never_prints_long_or_json_ones() {
    let (world, queue) = application(
        r#"create table outbox (payload text, "sta
te" text, type text default 'QUEUE');
        insert into outbox values ('old', 'old'), ('odd', E'it''s "a"\\\n\r\u001b\u007f\u202e; -- $1'),
            ('secret', '{"secret": 1}'), ('secret', repeat('secret', 99))"#,
    );
    let output = adopt(&world, "outbox");
    for text in [&output.stdout, &output.stderr] {
        assert!(!text.contains("secret") && !text.contains(['\r', '\u{1b}', '\u{7f}', '\u{202e}']), "{text}");
    }
    let file = choosing(&unordered(&output.stdout), &["pending = ", "done = \"delete"]);
    assert_eq!(relayed(&world, &queue, &file), ["odd"]);
}

#[test]
fn adopt_finds_a_status_that_occurs_only_at_the_end_of_a_large_table() {
    let (world, _) = application(
        "create table outbox as select 'SENT' as status from generate_series(1, 7000);
        insert into outbox values ('NEW')",
    );
    says(
        &adopt(&world, "outbox").stdout,
        &["# pending = \"status = 'NEW'\"", "# done = \"status = 'SENT'\""],
    );
}

#[test]
fn adopt_takes_the_pending_status_from_the_catalog_and_never_from_the_oldest_rows() {
    let (world, _) = application(
        r#"create type step as enum ('TODO', 'OVER'); create domain code as text check (value in ('TODO', 'OVER'));
        create table preset (status varchar(9) default 'it''s'); create table labels (status step);
        create table checked (status varchar(9) check (status in ('OVER', 'TODO', 'FAILED')));
        create table coded (status code); create table indexed (status varchar(9), queue text);
        create index on indexed (queue) where queue = 'mail' and status = 'TODO';
        create index on indexed (queue) where status <> 'OTHER';
        create table numbered ("State" int2 default 0 check ("State" in (0, 1, 2)));
        insert into preset values ('OVER'); insert into labels values ('OVER'); insert into checked values ('OVER');
        insert into coded values ('OVER'); insert into indexed values ('OVER'); insert into numbered values (2);
        create table backlog (id serial, status text);
        insert into backlog (status) values ('TODO'), ('TODO'), ('TODO');
        update backlog set status = 'OVER' where id = 1"#,
    );
    let todo = &[r#""status = 'TODO'""#][..];
    for (table, expected) in [
        ("preset", &[r#""status = 'it''s'""#][..]),
        ("labels", todo),
        ("checked", todo),
        ("coded", todo),
        ("indexed", todo),
        ("numbered", &[r#"'"State" = 0'"#, r#"'"State" = 1'"#]),
        // The oldest row is neither the first on disk nor has the most frequent status.
        ("backlog", &[]),
    ] {
        let file = adopt(&world, table).stdout;
        let offered = Vec::from_iter(file.lines().filter_map(|it| it.strip_prefix("# pending = ")));
        assert_eq!(offered, expected, "{table}");
    }
}

#[test]
fn adopt_names_every_status_that_the_table_allows_even_if_no_row_has_it() {
    let (world, _) = application(
        "create table checked (status varchar(255) check (status in ('WAITING', 'PUBLISHED', 'FAILED')));
        insert into checked values ('PUBLISHED');
        create type step as enum ('NEW', 'DISPATCHED', 'DONE', 'ERROR');
        create table numbered (state int check (state in (1000, 2000, 9000)));
        create table free (status text default 'NEW');
        insert into free values ('SENT'), ('PARKED'), (null);
        create table marked (sent bool, outcome step);
        insert into marked values (true, 'DONE'), (false, 'NEW')",
    );
    for (table, statuses) in [
        ("checked", "status can be 'FAILED', 'PUBLISHED', 'WAITING';"),
        ("numbered", "state can be 1000, 2000, 9000;"),
        ("free", "status can be 'NEW', 'PARKED', 'SENT', null;"),
        ("marked", "outcome can be 'DISPATCHED', 'DONE', 'ERROR', 'NEW';"),
    ] {
        says(&adopt(&world, table).stdout, &[statuses, "never sent"]);
    }
}

#[test]
fn adopt_casts_the_payload_column_to_oid_only_if_all_its_values_refer_to_large_objects() {
    let (world, _) = application(
        r"create table lob as select lo_from_bytea(0, 'x')::text as payload;
        create table big as select lo_from_bytea(0, 'x')::int8 as payload;
        create table mixed as select payload from lob union all select 'text';
        create table digits as select '7' as payload;
        create table bytes as select '\x1f8b08'::bytea as payload",
    );
    for (table, line) in [
        ("lob", "\npayload = \"payload::oid\""),
        ("big", "\npayload = \"payload::oid\""),
        ("mixed", "\n# payload = \"payload::oid\""),
        ("digits", "\npayload = \"payload\""),
        ("bytes", "\n# payload is left for you to fill in: payload is binary"),
    ] {
        says(&adopt(&world, table).stdout, &[line]);
    }
}

#[test]
fn adopt_adds_a_traceparent_column_to_the_headers() {
    let (mut world, queue) = application(&format!(
        r#"create table outbox (trace_parent text, headers text, trace_state text, n serial, sent bool,
            payload text default 'x', type text default 'QUEUE');
        insert into outbox values ('{TRACEPARENT}', '{{"h": 1}}'), (null, null)"#
    ));
    assert_eq!(relayed(&world, &queue, &in_order(&adopt(&world, "outbox").stdout)), ["x", "x"]);
    let rows = world.client.query("select headers::text from event_outbox order by id", &[]).unwrap();
    let headers = Vec::from_iter(rows.iter().map(|it| it.get::<_, &str>(0)));
    assert_eq!(headers, [&format!(r#"{{"h": 1, "traceparent": "{TRACEPARENT}"}}"#), "{}"]);
}

#[test]
fn adopt_warns_of_an_id_sequence_with_a_cache() {
    let (world, _) = application(
        "create sequence numbers cache 20; create table shared (id int default nextval('numbers'));
        create table own (id int generated always as identity (cache 20));
        create table plain (id serial)",
    );
    says(&adopt(&world, "shared").stderr, &["alter sequence numbers cache 1"]);
    says(&adopt(&world, "own").stderr, &["alter sequence own_id_seq cache 1"]);
    assert!(!adopt(&world, "plain").stderr.contains("cache"));
}

#[test]
fn adopt_leaves_the_order_open_if_the_id_sequence_steps_in_blocks() {
    let (world, _) = application("create table own (id int generated by default as identity (increment 50))");
    says(&adopt(&world, "own").stdout, &["in blocks", "\n# order_by = \"id\""]);
}

#[test]
fn adopt_finds_the_values_of_columns_that_were_added_after_the_sampled_rows() {
    for mark in ["sent_at timestamptz default now()", "status text default 'SENT'"] {
        let (world, _) = application(&format!(
            "create table outbox (n int, {mark});
            insert into outbox select generate_series(1, 6000);
            alter table outbox add aggregate_id text, add exchange text, add message_id uuid, add traceparent text;
            insert into outbox (aggregate_id, message_id, traceparent) values ('7', gen_random_uuid(), '{TRACEPARENT}')"
        ));
        let file = adopt(&world, "outbox").stdout;
        says(&file, &["\n# event_id = \"message_id\"", "\nheaders = \"jsonb"]);
        assert!(!file.contains("aggregate_id is null"), "{file}");
        says(&file, &["exchange is null in all rows that were read"]);
    }
}

#[test]
fn a_unique_constraint_with_the_key_puts_the_version_before_the_time() {
    let columns = "aggregate_id int, version int, payload text, created_at timestamptz,
        type text default 'QUEUE', sent bool";
    let (world, queue) = application(&format!(
        "create table outbox ({columns}, unique (aggregate_id, version));
        insert into outbox values (7, 2, 'paid', now() - interval '1 second'), (7, 1, 'created', now());
        create table loose ({columns}); create table by_type ({columns}, unique (aggregate_id, type, version));
        create table covered ({columns}, unique (aggregate_id) include (version));
        create table partial ({columns}); create unique index on partial (aggregate_id, version) where sent"
    ));
    for table in ["loose", "by_type", "covered", "partial"] {
        says(&adopt(&world, table).stdout, &["\norder_by = \"\" ", "\n# order_by = \"version, created_at\""]);
    }
    let file = choosing(&adopt(&world, "outbox").stdout, &["ordering_key = "]);
    assert_eq!(relayed(&world, &queue, &file), ["created", "paid"]);
}

#[test]
fn a_stale_save_fails_on_a_sent_row_that_has_an_optimistic_lock() {
    let (mut world, queue) = application(
        "create table outbox (payload text, version int, sent bool, type text default 'QUEUE', id serial);
        insert into outbox values ('old', 1, true), ('new', 0, false)",
    );
    assert_eq!(relayed(&world, &queue, &in_order(&adopt(&world, "outbox").stdout)), ["new"]);
    let save = "update outbox set sent = false, version = 1 where payload = 'new' and version = 0";
    assert_eq!(world.client.execute(save, &[]).unwrap(), 0);
}

#[test]
fn adopt_tells_a_large_json_string_from_a_large_object() {
    let (world, _) = application(
        "create table objects as
            select jsonb_build_object('scan', string_agg(md5(n::text), '')) as payload, '{}'::jsonb as headers
            from generate_series(1, 1000) as n;
        create table strings as select to_jsonb(payload::text) as payload from objects;
        insert into objects select payload, payload from objects, generate_series(1, 120)",
    );
    says(&adopt(&world, "strings").stdout, &["\n# payload = \"payload #>> '{}'\""]);
    says(&adopt(&world, "objects").stdout, &["\npayload = \"payload\"", "\nheaders = \"headers\""]);
}

#[test]
fn adopt_fills_in_no_column_whose_values_are_too_long_for_the_relay() {
    for (extra, is_too_long) in [(0, false), (1, true)] {
        let (world, _) = application(&format!(
            "create table outbox (type text, aggregate_id text, event_id text unique, sent bool default true);
            insert into outbox select 'a', 'b', n from generate_series(1, 1100) as n;
            insert into outbox values (repeat('a', 255 + {extra}), repeat('b', 1024 + {extra}), repeat('c', 255 + {extra}))"
        ));
        let file = adopt(&world, "outbox").stdout;
        for line in ["\nevent_type = \"\" ", "\nevent_id = \"\" ", "\n# ordering_key = \"md5(aggregate_id)\""]
        {
            assert_eq!(file.contains(line), is_too_long, "{line} in {file}");
        }
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn adopt_leaves_pending_to_the_user_if_reading_the_rows_times_out() {
        let (mut world, _) = application("create table outbox (sent bool, type text, payload text)");
        world.sql("begin; lock table outbox");
        let output = adopt(&world, "outbox");
        assert_eq!(output.code, Some(0), "{output:?}");
        says(
            &output.stdout,
            &["rows could not be read to verify this proposal", "# pending = \"sent is not true\""],
        );
    }

    #[test]
    fn rows_with_a_blank_destination_follow_their_route() {
        for columns in
            ["exchange text default '', routing_key text default ''", "routing_key text default ''"]
        {
            let (world, queue) = application(&format!(
                "create table outbox (payload text, sent_at timestamptz, type text default 'QUEUE', {columns});
                insert into outbox values ('blank')"
            ));
            world.broker.bind(&queue, "amq.topic", &queue);
            let route = "[[route]]\nevent_type = '*'\nexchange = 'amq.topic'\nunroutable = 'accept'";
            let configuration = format!("{}\n{route}", unordered(&adopt(&world, "outbox").stdout));
            assert_eq!(relayed(&world, &queue, &configuration), ["blank"], "{columns}");
        }
    }
}
