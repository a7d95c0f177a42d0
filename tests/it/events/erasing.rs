//! A relay erases the payloads of secret events. If it cannot, it still publishes, and `check` and `alerts` say why.

use std::time::Duration;

use outboxd::relay::{Relay, Stop};
use serde_json::{Value, json};

use crate::harness::{Direction, Output, Proc, Servers, wait_until};
use crate::table::partitioned::layout;
use crate::world::{DEADLINE, OUTBOXD, World, init, servers_env};

const MARK: &str = r#"'{"x-outboxd-secret": true}'"#;
const PAST: &str = "now() - interval '1 hour'";

/// The privileges that the manual gives to a relay without secret events, and to the people on call.
const USUAL: &str = "select, update (status, fail_count, available_at, expired_at, \
    last_retried_at, published_at, last_error)";

fn routed(world: World) -> World {
    let queue = world.queue();
    world.configure(&format!("routing_key = '{queue}'"));
    world
}

/// Writes an event with the payload `"token"`, whose event id is `name`. The headers and the deadline are SQL.
fn write(world: &mut World, name: &str, status: &str, headers: &str, deadline: &str) {
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status, headers, created_at, expired_at)
         values ('{name}', 't', '\"token\"', '{status}', {headers}, now() - interval '2 hours', {deadline})"
    ));
}

/// Returns the ids of the events that still have their payload.
fn kept(world: &mut World) -> Vec<String> {
    let sql = r#"select event_id::text from event_outbox where payload = '"token"' order by id"#;
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

fn wait_until_erased(world: &mut World) {
    wait_until("all events are erased", DEADLINE, || kept(world).is_empty().then_some(()));
}

fn run_as(world: &World, url: &str, arguments: &[&str]) -> Output {
    let arguments = [arguments, &["--config", world.config_path()]].concat();
    Proc::run(OUTBOXD, &arguments, &servers_env(url, &world.amqp_url), DEADLINE)
}

#[track_caller]
fn assert_quiet(world: &World, url: &str) {
    let alerts = run_as(world, url, &["alerts"]);
    assert_eq!((alerts.code, &*alerts.stdout), (Some(0), ""));
    let check = run_as(world, url, &["check"]);
    assert!(check.code == Some(0) && !check.stdout.contains("secret"), "{check:?}");
}

/// Expects that `alerts` fires and that `check` fails, both with this text.
#[track_caller]
fn assert_reported(world: &World, url: &str, text: &str, check_code: i32) {
    for (command, code) in [("alerts", 75), ("check", check_code)] {
        let output = run_as(world, url, &[command]);
        assert!(output.code == Some(code) && output.stdout.contains(text), "{output:?}");
    }
}

#[test]
fn once_erases_the_secret_events_that_nobody_needs_and_no_others() {
    let mut world = routed(World::new());
    for status in ["WAITING", "PUBLISHED", "EXPIRED", "SKIPPED", "DEAD"] {
        write(&mut world, status, status, MARK, "null");
    }
    write(&mut world, "overdue", "WAITING", MARK, PAST);
    write(&mut world, "dead and overdue", "DEAD", MARK, PAST);
    write(&mut world, "dead in time", "DEAD", MARK, "now() + interval '1 hour'");
    write(&mut world, "other case", "WAITING", r#"'{"X-Outboxd_Secret": "yes"}'"#, "null");
    write(&mut world, "plain", "WAITING", "null", "null");
    write(&mut world, "nested", "WAITING", r#"'{"a": {"x-outboxd-secret": "x-outboxd-secret"}}'"#, "null");
    write(&mut world, "scheduled", "WAITING", MARK, "null");
    world.sql("update event_outbox set available_at = now() + interval '1 day' where event_id = 'scheduled'");
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status, headers)
         select n, 't', '\"token\"', 'SKIPPED', {MARK} from generate_series(1, 1200) as n"
    ));

    run_as(&world, &world.database.url, &["once"]);
    assert_eq!(kept(&mut world), ["DEAD", "dead in time", "plain", "nested", "scheduled"]);
}

/// Each of these headers has the entry `a`, and a mark that says that the event is not secret.
const NOT_SECRET: [&str; 4] = [
    r#"{"x-outboxd-secret": false, "a": 1}"#,
    r#"{"a": 1 , "X_Outboxd_Secret" : null }"#,
    r#"{"x-outboxd-secret":"False","a":1}"#,
    r#"{"x-outboxd-secret": false, "a": 1, "X-Outboxd-Secret": false}"#,
];

fn headers(world: &mut World) -> Vec<String> {
    let sql = "select headers::jsonb::text from event_outbox order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn the_append_removes_a_mark_that_is_false_or_null_and_keeps_any_other() {
    let mut world = World::new();
    let secret = [r#"{"x-outboxd-secret": true}"#, r#"{"x-outboxd-secret": "token"}"#];
    for given in NOT_SECRET.iter().chain(&secret) {
        world.sql(&format!("select outbox_append('t', '{{}}', headers => '{given}')"));
    }
    assert_eq!(headers(&mut world), [&[r#"{"a": 1}"#; 4][..], &secret].concat());
}

#[test]
fn an_inserted_event_whose_mark_is_false_or_null_loses_only_the_mark() {
    for kind in ["jsonb", "json"] {
        let mut world = routed(World::new());
        world.sql(&format!("alter table event_outbox alter headers type {kind}"));
        for (name, given) in NOT_SECRET.iter().chain(&[r#"{"x-outboxd-secret": false}"#]).enumerate() {
            write(&mut world, &name.to_string(), "WAITING", &format!("'{given}'"), "null");
        }
        write(&mut world, "secret", "WAITING", MARK, "null");
        run_as(&world, &world.database.url, &["once"]);
        assert_eq!(kept(&mut world), ["0", "1", "2", "3", "4"]);
        let rest = ["{}", r#"{"x-outboxd-erased": true}"#];
        assert_eq!(headers(&mut world), [&[r#"{"a": 1}"#; 4][..], &rest].concat());
    }
}

#[test]
fn a_secret_event_behind_a_blocked_key_expires_and_is_erased_at_its_deadline() {
    let mut world = routed(World::new());
    write(&mut world, "head", "DEAD", "null", "null");
    write(&mut world, "overdue", "WAITING", MARK, PAST);
    write(&mut world, "unconfirmed", "WAITING", MARK, PAST);
    write(&mut world, "in time", "WAITING", MARK, "now() + interval '1 hour'");
    write(&mut world, "plain", "WAITING", "null", PAST);
    world.sql(
        "update event_outbox set ordering_key = 'k';
         update event_outbox set last_error = 'nacked by the broker' where event_id = 'unconfirmed'",
    );
    assert_eq!(world.once(&[], 0).stdout.lines().next(), Some("claimed 2: expired 2"));
    assert_eq!(
        (kept(&mut world), world.count("EXPIRED")),
        (vec!["head".into(), "in time".into(), "plain".into()], 2)
    );
    let errors = [2, 3].map(|row| world.row(row).last_error.unwrap());
    assert_eq!(errors[1], format!("possibly delivered; {}", errors[0]));
}

/// Writes secret events that wait behind a DEAD event, so that no claim takes them. The deadline is SQL.
fn write_blocked(world: &mut World, count: i64, deadline: &str) {
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status, ordering_key)
         values ('head', 't', '{{}}', 'DEAD', 'k') on conflict do nothing;
         insert into event_outbox (event_id, event_type, payload, ordering_key, headers, expired_at)
         select gen_random_uuid(), 't', '\"token\"', 'k', {MARK}, {deadline} from generate_series(1, {count})"
    ));
}

fn entries_read(world: &mut World) -> i64 {
    world.wait_for_statistics();
    let sql = "select idx_tup_read from pg_stat_user_indexes where indexrelname = 'event_outbox_secret'";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn many_waiting_secret_events_are_read_once_while_no_deadline_passes() {
    let mut world = routed(World::new());
    write_blocked(&mut world, 1000, "now() + interval '1 day'");
    let mut relay = Relay::with(world.settings());
    for _ in 0..5 {
        assert!(relay.tick(&Stop::new()).trouble.is_none());
    }
    relay.close();
    assert_eq!(entries_read(&mut world), 1000);
}

#[test]
fn beside_many_waiting_secret_events_an_old_and_a_new_one_expire_at_their_deadlines() {
    let mut world = routed(World::new());
    write_blocked(&mut world, 1, "now() + interval '2 s'");
    write_blocked(&mut world, 1000, "now() + interval '1 day'");
    let mut relay = Relay::with(world.settings());
    wait_until("the old event is erased", DEADLINE, || {
        assert!(relay.tick(&Stop::new()).trouble.is_none());
        (kept(&mut world).len() == 1000).then_some(())
    });
    assert!(relay.tick(&Stop::new()).trouble.is_none());
    write_blocked(&mut world, 1, PAST);
    assert_eq!((relay.tick(&Stop::new()).tally.expired, kept(&mut world).len()), (1, 1000));
}

#[test]
fn each_batch_of_overdue_events_reads_only_its_own_rows() {
    let mut world = routed(World::new());
    write_blocked(&mut world, 10_000, PAST);
    world.once(&[], 0);
    let read = entries_read(&mut world);
    assert!(read < 100_000 && kept(&mut world).is_empty(), "{read} entries");
}

#[test]
fn each_batch_reads_only_its_own_rows() {
    let mut world = routed(World::new());
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status, headers)
         select n, 't', '\"token\"', 'SKIPPED', {MARK} from generate_series(1, 10000) as n"
    ));
    world.once(&[], 0);
    let read = entries_read(&mut world);
    assert!(read < 50_000 && kept(&mut world).is_empty(), "{read} entries");
}

#[test]
fn an_erased_event_that_is_set_to_waiting_becomes_dead_unsent() {
    let mut world = World::new();
    let queue = world.queue();
    let row = world.insert_with(&queue, "token", "headers, created_at", &format!("{MARK}, {PAST}"));
    world.once(&[], 0);
    let messages = world.broker.drain_ready(&queue);
    assert_eq!(Vec::from_iter(messages.iter().map(|message| message.text())), ["token"]);

    world.sql("update event_outbox set status = 'WAITING', published_at = null");
    world.once(&[], 75);
    let row = world.row(row);
    assert!(row.status == "DEAD" && row.last_error.as_ref().unwrap().contains("erased"), "{row:?}");
    assert_eq!(world.broker.queue_len(&queue), 0);
}

#[test]
fn each_type_of_payload_becomes_null_and_the_other_headers_stay() {
    let mut world = routed(World::new());
    for kind in ["varchar(9)", "json", "jsonb", "text", "bytea"] {
        let erased = if kind == "bytea" { "\\x6e756c6c" } else { "null" };
        world.sql("delete from event_outbox");
        world.sql(&format!("alter table event_outbox alter payload type {kind} using payload::text::{kind}"));
        write(&mut world, kind, "WAITING", r#"'{"x-outboxd-secret": 1, "a": "x-outboxd-secret"}'"#, "null");
        world.once(&[], 0);
        let row =
            world.client.query_one("select payload::text, headers::text from event_outbox", &[]).unwrap();
        let headers: Value = serde_json::from_str(row.get(1)).unwrap();
        assert_eq!((row.get(0), headers), (erased, json!({"x-outboxd-erased": 1, "a": "x-outboxd-secret"})));
    }
}

#[test]
fn an_index_that_casts_the_payload_to_json_does_not_stop_the_erasing() {
    let mut world = routed(World::new());
    world.sql("create index on event_outbox ((payload::jsonb ->> 'customer'))");
    write(&mut world, "e", "SKIPPED", MARK, "null");
    world.once(&[], 0);
    assert_eq!(kept(&mut world), [""; 0]);
}

#[test]
fn no_value_of_a_json_column_fails_an_insert_or_the_erasing() {
    let mut world = routed(World::new());
    world.sql("alter table event_outbox alter headers type json");
    let odd = r#""a\u0000": "\ud800\\u", "b": 1e999999"#;
    write(&mut world, "odd", "SKIPPED", &format!(r#"'{{{odd}, "x-outboxd-secret" : 1}}'"#), "null");
    write(&mut world, "array", "SKIPPED", r#"'["x-outboxd-secret"]'"#, "null");
    write(&mut world, "string", "SKIPPED", r#"'"x-outboxd-secret"'"#, "null");
    world.once(&[], 0);
    assert_eq!(kept(&mut world), ["array", "string"]);
    let row = world.client.query_one("select headers::text from event_outbox where event_id = 'odd'", &[]);
    assert_eq!(row.unwrap().get::<_, &str>(0), format!(r#"{{{odd}, "x-outboxd-erased" : 1}}"#));
}

#[test]
fn a_partitioned_table_is_erased_whoever_finished_the_event() {
    let mut world = routed(World::on(Servers::shared().database(), Servers::shared().amqp_url()));
    world.sql(layout());
    world.sql("alter table event_outbox add headers jsonb");
    write(&mut world, "before init", "WAITING", MARK, "null");
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
    init(&world.database.url);
    world.once(&[], 0);
    assert_eq!(kept(&mut world), [""; 0]);

    world.sql("truncate event_outbox");
    write(&mut world, "by stage 1", "WAITING", MARK, "null");
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
    world.once(&[], 0);
    assert_eq!(kept(&mut world), [""; 0]);
}

#[test]
fn an_event_that_is_being_retried_keeps_its_payload() {
    let mut world = routed(World::new());
    write(&mut world, "retried", "SKIPPED", MARK, "null");
    write(&mut world, "other", "SKIPPED", MARK, "null");
    let mut operator = world.database.connect();
    operator
        .batch_execute("begin; update event_outbox set status = 'FAILED' where event_id = 'retried'")
        .unwrap();
    world.once(&[], 0);
    operator.batch_execute("commit").unwrap();
    assert_eq!(kept(&mut world), ["retried"]);
}

#[test]
fn a_tick_erases_the_first_secret_event_although_its_session_is_older() {
    let mut world = World::new();
    let queue = world.queue();
    let mut relay = Relay::with(world.settings());
    assert!(relay.tick(&Stop::new()).is_complete());
    world.insert_with(&queue, "\"token\"", "headers, created_at", &format!("{MARK}, {PAST}"));
    assert!(relay.drain(&Stop::new(), Duration::from_secs(60)).is_complete());
    assert_eq!(kept(&mut world), [""; 0]);
    world.insert_with(&queue, "\"token\"", "headers, created_at", &format!("{MARK}, {PAST}"));
    assert!(relay.tick(&Stop::new()).is_complete());
    assert_eq!(kept(&mut world), [""; 0]);
}

#[test]
fn run_erases_while_a_drain_lasts() {
    let mut world = routed(World::new());
    write(&mut world, "finished", "SKIPPED", MARK, "null");
    world.insert_many("t", 10);
    world.hold_settles();
    let _relay = world.start(&[]);
    world.wait_for_held_settle();
    wait_until_erased(&mut world);
    assert_eq!(world.published(), 0);
}

#[test]
fn run_and_once_erase_while_the_broker_is_down() {
    let mut world = routed(World::new());
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    world.amqp_url = format!("amqp://guest:guest@{closed}");
    write(&mut world, "by once", "SKIPPED", MARK, "null");
    world.once(&[], 69);
    assert_eq!(kept(&mut world), [""; 0]);
    write(&mut world, "by run", "SKIPPED", MARK, "null");
    let _relay = world.start(&[]);
    wait_until_erased(&mut world);
}

#[test]
fn a_relay_without_the_grant_publishes_and_is_reported_until_it_has_it() {
    let mut world = routed(World::new());
    let (relay, on_call) = (world.create_role(USUAL), world.create_role(USUAL));
    write(&mut world, "e", "WAITING", MARK, "null");
    let once = run_as(&world, &relay.url, &["once"]);
    assert!(once.code == Some(0) && once.stderr.contains("grant update (payload, headers)"), "{once:?}");
    assert_eq!(world.published(), 1);
    let grant = format!("grant update (payload, headers) on \"event_outbox\" to \"{}\"", relay.name);
    let check = run_as(&world, &relay.url, &["check"]);
    assert!(check.stdout.contains(&grant), "{check:?}");
    // Until the event is late, a relay with another role may yet erase it.
    let alerts = run_as(&world, &on_call.url, &["alerts"]);
    assert_eq!((alerts.code, &*alerts.stdout), (Some(0), ""));
    world.sql(&format!("update event_outbox set published_at = {PAST}, last_retried_at = {PAST}"));
    assert_reported(&world, &on_call.url, "grant update (payload, headers)", 78);

    world.sql(&grant);
    assert_eq!(run_as(&world, &relay.url, &["once"]).code, Some(0));
    assert_eq!(kept(&mut world), [""; 0]);
    assert_quiet(&world, &relay.url);
}

#[test]
fn a_missing_index_is_reported_only_if_an_event_is_secret() {
    let mut world = routed(World::new());
    let url = world.database.url.clone();
    world.sql("drop index event_outbox_secret");
    world.insert_many("t", 1);
    assert!(!world.once(&[], 0).stderr.contains("secret"));
    assert_quiet(&world, &url);

    write(&mut world, "e", "WAITING", MARK, "null");
    assert!(world.once(&[], 0).stderr.contains("lacks the index of secret events"));
    assert_eq!(world.published(), 2);
    assert_reported(&world, &url, "outboxd init", 78);
    init(&url);
    assert_quiet(&world, &url);
    world.once(&[], 0);
    assert_eq!(kept(&mut world), [""; 0]);
}

#[test]
fn a_row_that_a_trigger_protects_is_reported_and_the_others_are_erased() {
    let mut world = routed(World::new());
    let url = world.database.url.clone();
    world.sql(
        "create function protect() returns trigger language plpgsql as $$ begin raise 'keep %', old.payload; end $$;
         create trigger protect before update of payload on event_outbox for each row
             when (old.event_id = 'b') execute function protect()",
    );
    for name in ["a", "b", "c"] {
        write(&mut world, name, "SKIPPED", MARK, "null");
    }
    let log = world.once(&[], 0).stderr;
    assert!(log.contains("rejects the update of row 2") && !log.contains("token"), "{log}");
    assert_eq!(kept(&mut world), ["b"]);
    assert_reported(&world, &url, "row 2 still has its payload", 78);

    world.sql("drop trigger protect on event_outbox");
    world.once(&[], 0);
    assert_quiet(&world, &url);
}

#[test]
fn a_table_without_secret_events_is_never_searched_for_them() {
    let mut world = routed(World::new());
    let relay = world.create_role(USUAL);
    write(&mut world, "e", "WAITING", r#"'{"a": 1}'"#, "null");
    let once = run_as(&world, &relay.url, &["once"]);
    assert!(once.code == Some(0) && !once.stderr.contains("secret"), "{once:?}");
    assert_quiet(&world, &relay.url);
    world.wait_for_statistics();
    let sql = "select idx_scan from pg_stat_user_indexes where indexrelname = 'event_outbox_secret'";
    assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 0);
}

#[test]
fn a_role_that_may_not_ask_for_sizes_publishes_and_erases() {
    let mut world = routed(World::new());
    let relay = world.create_role(USUAL);
    world.sql(
        "revoke execute on function pg_relation_size(regclass), pg_relation_size(regclass, text) from public",
    );
    write(&mut world, "plain", "WAITING", "null", "null");
    let once = run_as(&world, &relay.url, &["once"]);
    assert!(once.code == Some(0) && !once.stderr.contains("secret"), "{once:?}");
    assert_eq!(world.published(), 1);

    world.sql(&format!("grant update (payload, headers) on event_outbox to {}", relay.name));
    write(&mut world, "by stage 1", "PUBLISHED", MARK, "null");
    assert_eq!(run_as(&world, &relay.url, &["once"]).code, Some(0));
    assert_eq!(kept(&mut world), ["plain"]);
}

#[test]
fn a_source_row_that_is_pending_again_after_the_erasing_is_stuck_until_it_has_a_new_id() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(
        r#"create table app (id text primary key, body text, sent bool default false);
           insert into app values ('e1', '"token"')"#,
    );
    let headers = format!("{MARK}::jsonb");
    world.configure(&format!(
        r#"[[source]]
           table = "app"
           pending = "not sent"
           done = "sent = true"
           event_id = "id"
           event_type = "'{queue}'"
           payload = "body"
           headers = {headers:?}"#
    ));
    world.once(&[], 0);
    assert_eq!(kept(&mut world), [""; 0]);

    world.sql("update app set sent = false");
    let log = world.once(&[], 75).stderr;
    assert!(log.contains("has been erased") && !log.contains("token"), "{log}");
    assert_eq!(world.broker.queue_len(&queue), 1);

    world.sql("update app set id = 'e2'");
    world.once(&[], 0);
    assert_eq!((world.broker.queue_len(&queue), kept(&mut world)), (2, vec![]));
}

mod slow {
    use super::*;
    use crate::harness::together;
    use crate::monitoring::{address, get};

    #[test]
    fn a_secret_event_that_expires_while_the_broker_is_down_is_erased_and_counted() {
        let mut world = routed(World::new());
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        world.amqp_url = format!("amqp://guest:guest@{closed}");
        write(&mut world, "overdue", "WAITING", MARK, PAST);
        let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
        let page = address(&mut relay);
        wait_until_erased(&mut world);
        wait_until("the event is counted", DEADLINE, || {
            get(page, "/metrics").body.contains("\noutboxd_events_expired_total 1\n").then_some(())
        });
    }

    /// These cases mostly wait, so they run in parallel.
    #[test]
    fn the_eraser_keeps_a_schedule_of_its_own() {
        together(&[
            run_erases_between_two_polls_of_a_long_interval,
            the_eraser_adds_no_login_while_one_hangs_and_erases_afterwards,
        ]);
    }

    fn run_erases_between_two_polls_of_a_long_interval() {
        let mut world = routed(World::new());
        write(&mut world, "first", "SKIPPED", MARK, "null");
        let mut relay = world.start(&["--interval", "1h"]);
        wait_until_erased(&mut world);
        write(&mut world, "second", "SKIPPED", MARK, "null");
        write(&mut world, "overdue", "WAITING", MARK, PAST);
        wait_until_erased(&mut world);
        relay.wait_for_line("secret events have expired unsent", DEADLINE);
    }

    fn the_eraser_adds_no_login_while_one_hangs_and_erases_afterwards() {
        let mut world = routed(World::new());
        write(&mut world, "first", "SKIPPED", MARK, "null");
        let proxy = world.proxy_database();
        let mut relay = world.start(&["--interval", "1s", "--open-timeout", "1s"]);
        wait_until_erased(&mut world);

        proxy.stall(Direction::ToClient);
        proxy.reset();
        relay.wait_for_line("cannot erase secret events", DEADLINE);
        let logins = proxy.accepted();
        // Four more passes fall into this time. The relay and the eraser may each replace a login that is overdue.
        std::thread::sleep(Duration::from_secs(26));
        assert!(proxy.accepted() <= logins + 2, "{logins} logins became {}", proxy.accepted());

        write(&mut world, "second", "SKIPPED", MARK, "null");
        proxy.heal();
        wait_until_erased(&mut world);
    }
}
