//! `outboxd replay`: which events it sends, and to which queue.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use outboxd::outbox::Reference;
use outboxd::replay::Replay;
use serde_json::json;

use super::shop::{AUDIT, QUEUE, REPLAY, Shop, missing, named, pipe};
use crate::harness::{AmqpValue, ExchangeType, Message, unique};
use crate::world::DEADLINE;

/// Routes all events to a new fanout exchange. Returns the exchange, and another consumer's queue that is bound to it.
fn fan_out(shop: &Shop) -> (String, String) {
    let (exchange, other) = (unique("events"), shop.world.queue());
    shop.world.broker.declare_exchange(&exchange, ExchangeType::Fanout);
    shop.world.broker.bind(&other, &exchange, "");
    shop.world.configure(&format!(
        "[[route]]\nevent_type = '*'\nexchange = '{exchange}'\ncontent_type = 'text/csv'
         {QUEUE}\nbindings = [{{ exchange = '{exchange}', routing_key = '#' }}]"
    ));
    (exchange, other)
}

#[test]
fn replay_limits_each_window_to_window_bytes() {
    let mut shop = Shop::with(5);
    shop.set("payload = repeat('x', case id when 3 then 5000 else 500 end)");
    let settings = shop.world.builder().set("window_bytes", "1KiB").build().unwrap();
    let mut sent = Vec::new();
    let replayed = Replay::to(&shop.queue).run_with(&settings, |so_far| {
        sent.push(so_far.sent);
        true
    });
    assert_eq!((replayed.unwrap().is_complete(), sent), (true, vec![2, 3, 5]));
}

#[test]
fn events_lost_with_a_deleted_queue_are_found_and_replayed_to_that_queue_only() {
    let mut shop = Shop::new();
    let (exchange, other) = fan_out(&shop);
    shop.world.broker.bind(&shop.queue, &exchange, "");
    // The checksum below covers `xmax`, to show that no row was locked. A vacuum may reset that column.
    shop.world.sql("alter table event_outbox set (autovacuum_enabled = false)");
    shop.world.insert_many("order.paid", 1000);
    shop.world.once(&[], 0);
    let handled = shop.handle(&shop.world.broker.drain(&shop.queue, 300, DEADLINE));
    shop.world.broker.delete_queue(&shop.queue);
    let mut lost = shop.world.arrivals(&other);
    lost.retain(|id| !handled.contains(id));
    lost.sort();
    let rows =
        "select md5(string_agg(xmin::text || xmax::text || t::text, '' order by id)) from event_outbox as t";
    let before = shop.text(rows);

    assert_eq!(missing(shop.json(75, AUDIT, json!({ "missing": 700, "handled": 300 }))), lost);
    shop.says(78, &pipe(), &["have the consumer declare it"]);
    shop.world.broker.declare_queue(&shop.queue, &[]);
    shop.says(0, &format!("{} --dry-run", pipe()), &["would have sent 700 events"]);
    assert_eq!(shop.text("select count(*) from event_outbox_replays"), "0");
    shop.json(0, &pipe(), json!({ "sent": 700 }));
    // The pipe runs again before the consumer has caught up, as it would under cron.
    shop.says(75, &pipe(), &["still holds messages (700)", "--allow-nonempty"]);
    let again = shop.take();
    assert_eq!((again.len(), shop.handle(&again)), (700, lost));

    shop.json(0, AUDIT, json!({ "events": [], "handled": 1000 }));
    shop.json(0, &pipe(), json!({ "sent": 0 }));
    assert_eq!((shop.world.broker.queue_len(&other), shop.text(rows)), (0, before));
}

#[test]
fn a_replayed_message_matches_the_original_but_does_not_reach_cc_or_bcc_queues() {
    let mut shop = Shop::with(1);
    let (exchange, other) = fan_out(&shop);
    let headers =
        json!({ "trace": { "n": [1, true] }, "x-outboxd-priority": 5, "CC": [other], "BCC": [other] });
    shop.set(&format!("status = 'WAITING', published_at = null, payload = ' é,1', headers = '{headers}'"));
    shop.world.once(&[], 0);
    let mut first = shop.world.broker.drain_ready(&other).remove(0);
    shop.run(0, REPLAY);
    first.headers.remove("CC").unwrap();
    first.headers.insert("x-outboxd-possible-duplicate".into(), AmqpValue::Boolean(true));
    first.headers.insert("x-outboxd-original-exchange".into(), AmqpValue::LongString(exchange));
    first.headers.insert("x-outboxd-original-routing-key".into(), AmqpValue::LongString("order.paid".into()));
    let expected = [Message { exchange: String::new(), routing_key: shop.queue.clone(), ..first }];
    assert_eq!(format!("{:?}", shop.take()), format!("{expected:?}"));
    assert_eq!(shop.world.broker.queue_len(&other), 0);
}

#[test]
fn a_replay_warns_if_it_has_no_routes() {
    let shop = Shop::with(1);
    let assert_warned = |is_warned: bool| {
        for flags in ["--dry-run", "--json"] {
            let output = shop.run(0, &format!("{REPLAY} --allow-nonempty {flags}"));
            assert_eq!(output.stderr.contains("has no routes"), is_warned, "{output:?}");
            let is_in_json = is_warned && flags.contains("--json");
            assert_eq!(output.stdout.contains("has no routes"), is_in_json, "{output:?}");
        }
    };
    assert_warned(true);
    fan_out(&shop);
    assert_warned(false);
}

#[test]
fn replay_skips_expired_events_unless_no_deadline_is_given() {
    let mut shop = Shop::with(2);
    shop.set("expired_at = now() + (id - 1) * interval '1 hour'");
    shop.json(75, REPLAY, json!({ "sent": 1, "expired": 1 }));
    shop.json(75, &format!("{REPLAY} --dry-run"), json!({ "sent": 1, "stopped": "queue_not_empty" }));
    shop.json(0, &format!("{REPLAY} --key none"), json!({ "sent": 0 }));
    shop.run(0, &format!("{REPLAY} --no-deadline --allow-nonempty"));
    let sent = shop.take();
    let sent = Vec::from_iter(sent.iter().map(|it| (it.id(), it.expiration.is_some())));
    assert_eq!(sent, [("e2", true), ("e1", false), ("e2", false)]);
}

#[test]
fn replay_with_ids_sends_exactly_the_listed_events_and_nothing_from_broken_input() {
    let mut shop = Shop::with(5);
    shop.says(
        64,
        &pipe().replace("billing", "biling"),
        &["nothing says which events", "a command that failed"],
    );
    shop.handled("id = 1");
    shop.sql("alter table event_outbox drop constraint event_outbox_event_id_key");
    shop.set("event_id = case id when 2 then '1' else 'twin' end where id between 2 and 4");
    shop.set("event_type = 'for.others' where id = 4");
    shop.set("status = 'WAITING', published_at = null where id = 5");
    for (input, code, words, rows) in [
        (format!("{AUDIT} --type 'order.*' --json"), 0, "sent 2", &["2", "3"][..]),
        (format!("{AUDIT} --json | head -n 3"), 64, "cut off", &[]),
        ("outboxd list --json --newest".into(), 66, "no PUBLISHED event \"e5\"", &["1", "2", "3", "4"]),
        (r#"echo '{"events": [{"id": 1, "event_id": "elsewhere"}]}'"#.into(), 66, "left 1 event", &[]),
        (r"printf 'twin\r\n\nevent:1\n3\n'".into(), 0, "sent 3", &["2", "3", "4"]),
        (AUDIT.into(), 64, "add --json", &[]),
        ("outboxd list".into(), 64, "add --json", &[]),
        ("outboxd list --json --limit 1".into(), 64, "only one page", &[]),
        (format!("{AUDIT} --json --limit 1"), 64, "only one page", &[]),
        ("outboxd list --json --status published --limit 5".into(), 0, "sent 4", &["1", "2", "3", "4"]),
        ("echo 1".into(), 64, "matches more than one event", &[]),
        ("echo none".into(), 66, "sent 0", &[]),
    ] {
        shop.says(code, &format!("{input} | {REPLAY} --ids -"), &[words]);
        assert_eq!(Vec::from_iter(shop.take().iter().map(Message::text)), rows, "{input}");
    }
    shop.json(0, &format!("{REPLAY} --id twin --type 'order.*'"), json!({ "sent": 1 }));
    shop.says(64, "outboxd replay --to ''", &["1 to 255 bytes"]);
}

#[test]
fn the_library_counts_a_named_event_that_is_gone_also_beside_a_filter() {
    let shop = Shop::with(2);
    let mut replay = Replay::to(&shop.queue);
    replay.allow_nonempty = true;
    let counts = |replay: &Replay| {
        let replayed = replay.run_with(&shop.world.settings(), |_| true).unwrap();
        (replayed.sent, replayed.gone, replayed.is_complete())
    };
    replay.filter.events = vec![Reference::Event("e1".into())];
    assert_eq!(counts(&replay), (1, 0, true));
    replay.filter.events.push(Reference::Event("purged".into()));
    assert_eq!(counts(&replay), (1, 1, false));

    // The rows 1 and 2 do not match the filter, and only row 3 is gone.
    replay.filter.ordering_key = Some("other".into());
    replay.rows.get_or_insert_default().extend([1, 2, 3]);
    assert_eq!(counts(&replay), (0, 1, false));
}

/// Returns a shop in which the key `7` has lost `e2` and handled `e4`, the key `8` has lost its last event `e3`, and the
/// lost `e5` has no key.
fn with_overtaken_key() -> Shop {
    let mut shop = Shop::with(5);
    shop.set("ordering_key = case when id = 3 then '8' when id < 5 then '7' end");
    shop.handled("id in (1, 4)");
    shop
}

#[test]
fn a_replay_of_an_audit_leaves_the_events_of_overtaken_keys_unless_it_may_send_them() {
    let mut shop = with_overtaken_key();
    let words = ["would have sent 2 events", "left 1 event", "keys are \"7\"", "--allow-overtaken"];
    shop.says(75, &format!("{} --dry-run", pipe()), &words);
    shop.json(0, &format!("{} --key 8 --dry-run", pipe()), json!({ "sent": 1, "overtaken": 0 }));
    shop.json(75, &pipe(), json!({ "sent": 2, "overtaken": 1, "overtaken_keys": ["7"] }));
    assert_eq!(shop.handle(&shop.take()), named([3, 5]));

    shop.json(0, &format!("{} --allow-overtaken", pipe()), json!({ "sent": 1, "overtaken": 0 }));
    assert_eq!(shop.arrivals(), named([2]));
}

#[test]
fn a_replay_leaves_the_events_of_a_long_overtaken_key() {
    let mut shop = with_overtaken_key();
    shop.set("ordering_key = rpad(ordering_key, 1000, 'x')");
    shop.json(75, &pipe(), json!({ "sent": 2, "overtaken": 1 }));
}

#[test]
fn a_resumed_replay_reports_or_sends_the_overtaken_events_that_the_interrupted_one_has_left() {
    let later_lost = "delete from event_inbox where event_id = 'e4'";
    for (change, flags, code, expected) in [
        (later_lost, "--allow-nonempty", 0, json!({ "resumed": false, "sent": 4 })),
        ("", "", 75, json!({ "resumed": true, "sent": 1, "skipped": 1, "overtaken": 1, "not_found": 0 })),
        ("", "--allow-overtaken --allow-nonempty", 0, json!({ "resumed": false, "sent": 3 })),
    ] {
        let mut shop = with_overtaken_key();
        // The checkpoint outlasts the run, and is then set back as if the run had died after `e3`.
        shop.sql("create rule stay as on delete to event_outbox_replays do instead nothing");
        shop.run(75, &pipe());
        shop.sql("drop rule stay on event_outbox_replays; update event_outbox_replays set after_id = 3");
        shop.sql(change);
        shop.json(code, &format!("{} {flags}", pipe()), expected);
    }
}

#[test]
fn a_replay_leaves_every_event_with_a_key_if_the_audit_has_not_named_all_overtaken_keys() {
    let shop = with_overtaken_key();
    let line = format!(r#"{AUDIT} --json | sed 's/"overtaken":1/"overtaken":2/' | {REPLAY} --ids -"#);
    shop.says(75, &line, &["left 2 events", "may have handled"]);
    assert_eq!(shop.arrivals(), named([5]));
}

#[test]
fn the_library_leaves_the_events_of_overtaken_keys_as_its_example_does() {
    let shop = with_overtaken_key();
    let settings = shop.world.settings();
    let mut rows = outboxd::replay::Rows::default();
    let audited = shop.outbox().audit(&outboxd::outbox::Audit::new("billing"), |missing, _| {
        rows.extend(missing.iter().map(|event| event.id));
        true
    });
    let mut replay = Replay::to(&shop.queue);
    replay.rows = Some(rows);
    replay.leave_overtaken(&audited.unwrap());
    let replayed = replay.run_with(&settings, |_| true).unwrap();
    assert_eq!((replayed.overtaken, replayed.is_complete()), (1, false));
    assert_eq!(shop.arrivals(), named([3, 5]));
}

/// A subscriber of logical replication has only the tables that `init` or its SQL creates.
#[test]
fn a_replay_creates_no_table_and_names_init() {
    let mut shop = Shop::with(1);
    shop.sql("drop table event_outbox_replays");
    for line in [REPLAY.to_owned(), format!("{REPLAY} --dry-run")] {
        shop.says(78, &line, &["needs the table event_outbox_replays", "outboxd init"]);
    }
    shop.says(0, "outboxd check || true", &["needs the table event_outbox_replays"]);
    assert_eq!(shop.text("to_regclass('event_outbox_replays') is null"), "true");

    for create in ["outboxd init", "outboxd init --print", "outboxd replay --print-schema"] {
        shop.sql("drop table if exists event_outbox_replays");
        let printed = shop.run(0, create).stdout;
        if create.contains("--print") {
            shop.sql(&printed);
        }
        shop.run(0, REPLAY);
        assert_eq!(shop.arrivals(), named([1]));
    }
}

#[test]
fn the_library_replays_nothing_for_a_role_without_a_policy() {
    let mut shop = Shop::with(1);
    let role = shop.world.create_role("select");
    shop.sql(
        "grant all on event_outbox_replays to public; alter table event_outbox enable row level security",
    );
    let settings = shop.world.builder().set("database_url", &role.url).build().unwrap();
    let replay = Replay::to(&shop.queue);
    let error = replay.run_with(&settings, |_| true).unwrap_err();
    assert!(error.to_string().contains("row security hides"), "{error}");
    shop.sql("create policy every on event_outbox using (true)");
    assert_eq!(replay.run_with(&settings, |_| true).map(|it| it.sent), Ok(1));
}

#[test]
fn replay_obeys_its_rate_limit_and_shows_progress_on_a_terminal() {
    let shop = Shop::with(20);
    let began = Instant::now();
    shop.says(
        0,
        &format!("script -qec \"seq 20 | {REPLAY} --ids - --rate 20\" /dev/null"),
        &[" of about 20, "],
    );
    assert!(began.elapsed() >= Duration::from_millis(900));
    assert_eq!(shop.arrivals(), named(1..=20));
}

/// The test follows the steps of packaging/man/outboxd-replay.md, and writes events between the steps.
#[test]
fn a_new_consumer_misses_no_event_between_the_replayed_history_and_live_events() {
    let mut shop = Shop::new();
    let ((exchange, _), live) = (fan_out(&shop), shop.world.queue());
    let write = |shop: &mut Shop, first: i64| {
        // The replay must not see these rows as PUBLISHED before they are.
        shop.sql("begin");
        shop.add(first, first + 29);
        shop.set(&format!(
            "status = 'WAITING', published_at = null, ordering_key = id % 3 where id >= {first}"
        ));
        shop.sql("commit");
        shop.world.once(&[], 0);
    };
    write(&mut shop, 1);
    shop.world.broker.bind(&live, &exchange, "");
    write(&mut shop, 31);
    let replay = shop.start(&format!("{REPLAY} --type 'order.*' --rate 200"));
    write(&mut shop, 61);
    assert_eq!(replay.wait(DEADLINE).code, Some(0));
    write(&mut shop, 91);
    let handled = shop.handle(&[shop.take(), shop.world.broker.drain_ready(&live)].concat());
    for key in 1..=3 {
        let expected = named((key..=120).step_by(3));
        let of_key = BTreeSet::from_iter(&expected);
        assert!(handled.iter().filter(|id| of_key.contains(id)).eq(&expected), "{handled:?}");
    }
    shop.json(0, AUDIT, json!({ "handled": 120 }));
}

#[test]
fn replay_sends_each_of_two_rows_with_the_same_id_once() {
    let mut shop = Shop::with(4);
    shop.sql("alter table event_outbox drop constraint event_outbox_pkey, alter id drop identity");
    shop.set("id = 2 where id = 3");
    shop.json(0, &format!("{REPLAY} --since 1d --dry-run"), json!({ "sent": 4 }));
    // At this rate a fetch takes two ids, so the two rows with the id 2 could fall into different fetches.
    for rate in ["", "--rate 2"] {
        shop.json(0, &format!("{REPLAY} --since 1d {rate}"), json!({ "sent": 4 }));
        let mut arrivals = shop.arrivals();
        arrivals.sort();
        assert_eq!(arrivals, named(1..=4));
    }
}

#[test]
fn replay_sends_the_other_events_if_one_row_cannot_be_read() {
    let mut shop = Shop::on(crate::operating::odd::encoded("WIN1252"));
    shop.add(1, 5);
    shop.handled("id = 1");
    shop.set(r"event_id = E'a\x81' where id = 3");
    shop.set(r"payload = E'a\x81' where id = 4");
    shop.json(75, AUDIT, json!({ "missing": 3, "not_known": 1 }));
    shop.says(75, &pipe(), &["row 4: its row cannot be read"]);
    assert_eq!(shop.arrivals(), named([2, 5]));
}

#[test]
fn audit_and_replay_explain_common_command_line_mistakes() {
    let mut shop = Shop::with(2);
    shop.handled("id = 1");
    for command in [AUDIT, REPLAY] {
        let line = format!("{command} --key none --type 'order.#' --type 'order.*'");
        shop.says(64, &line, &["#\" matches no event", "the only wildcard"]);
        let line = format!("{command} --key none --type 'Order#paid' --type 'order.*'");
        assert!(!shop.says(0, &line, &["#paid\" matches no event"]).contains("*\" matches"));
        shop.says(64, &format!("{command} --since 1h --until 2h"), &["later than --until"]);
    }
    shop.says(74, &format!("{AUDIT} --key none --metrics-file /dev/null/a"), &["/dev/null/a"]);
    shop.says(64, &format!("{REPLAY} --ids 5"), &["file \"5\"", "use --id"]);
}

#[test]
fn a_replay_stopped_by_sigterm_says_how_to_resume() {
    let shop = Shop::with(2);
    let mut replay = shop.start(&format!("exec {REPLAY} --rate 0.01"));
    shop.world.broker.drain(&shop.queue, 1, DEADLINE);
    replay.signal("TERM");
    assert!(replay.wait(DEADLINE).stderr.contains("resumes it"));
}

/// These tests take several seconds each.
mod slow {
    use super::*;
    use crate::harness::rabbit;

    #[test]
    fn a_dry_run_fails_as_the_replay_does_if_the_broker_user_may_not_write() {
        let (mut shop, user) = (Shop::with(1), unique("replayer"));
        rabbit().add_user(&user, "guest");
        rabbit().set_permissions("/", &user, [".*", "^$", ".*"]);
        shop.world.amqp_url = shop.world.amqp_url.replacen("guest", &user, 1);
        for flags in ["--dry-run", ""] {
            shop.says(77, &format!("{REPLAY} {flags}"), &["needs the write permission on amq.default"]);
        }
    }

    #[test]
    fn replay_rejects_standard_input_unless_the_ids_flag_is_given() {
        let shop = Shop::with(2);
        for line in [
            format!("echo 2 | {REPLAY}"),
            format!("echo 2 | {REPLAY} --type 'order.*'"),
            format!("{REPLAY} < Cargo.toml"),
            format!("(sleep 5; echo 2) | {REPLAY}"),
        ] {
            shop.says(64, &line, &["add --ids -"]);
        }
        shop.run(0, &format!("seq 2 | while read id; do {REPLAY} --allow-nonempty --id $id; done"));
        assert_eq!(shop.arrivals(), named([1, 2]));
        shop.json(0, &format!("true | {REPLAY}"), json!({ "sent": 2 }));
    }

    #[test]
    fn replay_reports_messages_dropped_by_a_length_limit_or_a_recreated_queue() {
        let shop = Shop::with(10);
        let replace = |arguments: &[_]| {
            shop.world.broker.delete_queue(&shop.queue);
            shop.world.broker.declare_queue(&shop.queue, arguments);
        };
        replace(&[("x-queue-type", AmqpValue::LongString("stream".into()))]);
        shop.json(0, REPLAY, json!({ "sent": 10, "dropped": 0 }));
        for kind in ["quorum", "classic"] {
            replace(&[
                ("x-queue-type", AmqpValue::LongString(kind.into())),
                ("x-max-length", AmqpValue::LongInt(13)),
            ]);
            shop.run(0, &format!("{REPLAY} --window 3"));
            shop.says(75, &format!("{REPLAY} --allow-nonempty"), &["dropped messages (7)"]);
        }
        let mut connection = amiquip::Connection::insecure_open(&shop.world.amqp_url).unwrap();
        let channel = connection.open_channel(None).unwrap();
        channel.qos(0, 1, false).unwrap();
        let stuck = channel.basic_consume(&shop.queue, Default::default()).unwrap();
        shop.says(0, &format!("{REPLAY} --allow-nonempty"), &["may have dropped"]);
        drop(stuck);

        replace(&[]);
        let settings = shop.world.builder().set("window", 5).build().unwrap();
        let replayed = Replay::to(&shop.queue).run_with(&settings, |_| {
            replace(&[]);
            true
        });
        assert_eq!(replayed.map(|it| (it.dropped, it.is_complete())), Ok((5, false)));
    }

    #[test]
    fn replay_reads_ids_from_common_export_formats_and_sends_nothing_from_others() {
        let shop = Shop::with(4);
        let line = |input: &str| format!("printf -- '{input}' | {REPLAY} --ids -");
        for input in [
            r"\xef\xbb\xbfe2\r\ne3\r\n",
            r"\xff\xfe2\x00\r\x00\n\x003\x00\r\x00\n\x00",
            r#"\xef\xbb\xbf{"events": [{"id": 2, "event_id": "e2"}, {"id": 3, "event_id": "e3"}]}"#,
            r#""e2"\n"e3"\n"#,
            r#"id,note,event_id\n1,"a, ""b""",e2\n4,,"e3"\n,,\n"#,
            r"Event ID;Amount\ne2;1,5\ne3;2\n",
            r" id \n----\n  2\n  3\n(2 rows)\n\n",
            r"+---+----------+\n| n | event_id |\n+---+----------+\n| 1 | e2       |\n| 4 | e3       |\n+---+----------+\n",
        ] {
            shop.run(0, &line(input));
            assert_eq!(shop.arrivals(), named([2, 3]), "{input}");
        }
        for (code, input, words) in [
            (64, r"e2\n\xe93\n", "line 2: cannot read it: the text is neither UTF-8 nor UTF-16"),
            (64, r"2|e2\n", "under a header"),
            (64, r"Lost events\ne2\n", "\"Lost events\" is not an id"),
            (64, r"n,id\n1,2\n1,3,4\n", "line 3"),
            (66, r"event_id\n2\n", "sent 0"),
            (0, r" id \n----\n(0 rows)\n", "sent 0"),
        ] {
            shop.says(code, &line(input), &[words]);
        }
        assert!(shop.take().is_empty());
    }
}
