//! A relay with little work keeps its session for longer than 30 seconds, and still notices what a new one would.
//!
//! Each case has a server of its own, because any change of a role's settings ends the kept sessions of a server.

use std::fs;
use std::time::SystemTime;

use crate::database::restarts::TERMINATE_OTHERS;
use crate::database::{RUN, amqp_url, goes_on, lines};
use crate::harness::{Postgres, PostgresOptions, Proc, Servers, together, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, init, temp_path};

const SESSIONS: &str =
    "from pg_stat_activity where application_name = 'outboxd' and datname = current_database()";

/// Waits until `count` sessions have run a statement at an age at which they would have been replaced, and returns them.
/// That takes up to 95 seconds by design, because a relay never keeps its first sessions.
fn kept_sessions(world: &mut World, count: usize) -> Vec<i32> {
    let sql = format!("select pid {SESSIONS} and query_start > backend_start + interval '33 seconds'");
    wait_until("the relay keeps its sessions", 3 * DEADLINE, || {
        let rows = world.client.query(&sql, &[]).unwrap();
        (rows.len() == count).then(|| rows.iter().map(|row| row.get(0)).collect())
    })
}

fn is_open(world: &mut World, pid: i32) -> bool {
    !world.client.query(&format!("select {SESSIONS} and pid = $1"), &[&pid]).unwrap().is_empty()
}

/// Waits for the end of a session that would otherwise be kept for half an hour.
fn wait_for_end(world: &mut World, pid: i32) {
    wait_until("the kept session ends", DEADLINE, || (!is_open(world, pid)).then_some(()));
}

/// These cases share the wait until a session is kept.
#[test]
fn a_relay_with_a_kept_session_notices_what_a_new_session_would() {
    together(&[
        a_kept_session_stays_visible_and_notices_a_migration_and_a_lost_privilege,
        a_kept_session_ends_when_a_setting_of_its_role_changes,
        a_relay_sees_hidden_events_once_its_role_bypasses_row_security,
        a_relay_sees_hidden_events_once_its_role_is_a_member_of_one_that_a_policy_names,
        a_relay_does_not_stay_visible_on_a_table_that_has_lost_its_name,
        a_kept_session_ends_when_a_login_reaches_another_server,
        the_kept_sessions_of_a_relay_and_its_metrics_do_not_block_a_smart_shutdown,
        a_kept_session_follows_a_migration_of_a_source_and_ends_at_a_backlog,
    ]);
}

fn a_kept_session_stays_visible_and_notices_a_migration_and_a_lost_privilege() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    let role = world.create_role("select, update");
    world.database.url = role.url;
    world.sql("alter table event_outbox alter last_error type varchar(20)");
    let mut relay = world.start(&RUN);
    let pid = kept_sessions(&mut world, 1)[0];

    world.sql("alter table event_outbox alter last_error type text");
    // Events could make the relay open a second session, and keep that one instead. So none comes before the next check.
    let altered = SystemTime::now();
    let has_checked = format!("select {SESSIONS} and pid = $1 and query_start - interval '31 seconds' > $2");
    wait_until("30 seconds have passed", DEADLINE, || {
        world.client.query(&has_checked, &[&pid, &altered]).unwrap().pop()
    });
    let places = "select count(distinct classid) from pg_locks where locktype = 'advisory' and pid = $1";
    assert_eq!(world.client.query_one(places, &[&pid]).unwrap().get::<_, i64>(0), 8);

    let id = world.insert("unroutable", "{}");
    wait_until("the event fails", DEADLINE, || (world.row(id).status != "WAITING").then_some(()));
    world.client.query_one("select from event_outbox where length(last_error) > 20", &[]).unwrap();
    goes_on(&mut world, &queue, &relay);
    assert_eq!(lines(&relay, "outage"), 0, "{relay}");

    world.sql("delete from event_outbox");
    world.sql(&format!("revoke update on event_outbox from {}", role.name));
    relay.wait_for_line("permission denied", DEADLINE);
}

fn a_kept_session_ends_when_a_setting_of_its_role_changes() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    let role = world.create_role("select, update");
    world.database.url = role.url;
    let relay = world.start(&RUN);
    let pid = kept_sessions(&mut world, 1)[0];
    world.sql(&format!("alter role {} set app.tenant = 'a'", role.name));
    wait_for_end(&mut world, pid);
    goes_on(&mut world, &queue, &relay);
    assert_eq!(lines(&relay, "outage"), 0, "{relay}");
}

/// The server does not plan a prepared statement again after such a change.
fn a_relay_sees_hidden_events_once_its_role_bypasses_row_security() {
    sees_hidden_events_after("alter role ROLE bypassrls");
}

fn a_relay_sees_hidden_events_once_its_role_is_a_member_of_one_that_a_policy_names() {
    sees_hidden_events_after("grant readers to ROLE");
}

fn sees_hidden_events_after(change: &str) {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    let role = world.create_role("select, update");
    world.database.url = role.url;
    world.sql(
        "create role readers;
         alter table event_outbox enable row level security;
         create policy of_readers on event_outbox to readers using (true)",
    );
    let relay = world.start(&RUN);
    kept_sessions(&mut world, 1);
    world.sql(&change.replace("ROLE", &role.name));
    goes_on(&mut world, &queue, &relay);
}

fn a_relay_does_not_stay_visible_on_a_table_that_has_lost_its_name() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let _relay = world.start(&RUN);
    let pid = kept_sessions(&mut world, 1)[0];
    world.sql("alter table event_outbox rename to old; create table event_outbox (like old including all)");
    wait_for_end(&mut world, pid);
}

/// The old server goes on accepting writes, so only a login can tell the two apart.
fn a_kept_session_ends_when_a_login_reaches_another_server() {
    let servers = [(); 2].map(|()| Postgres::start(&PostgresOptions::default()));
    let [mut old, mut new] =
        servers.each_ref().map(|server| World::on(server.database_from("outbox", init), amqp_url()));
    let file = temp_path();
    fs::write(&file, &old.database.url).unwrap();
    let environment = [("DATABASE_URL_FILE", file.to_str().unwrap()), ("AMQP_URL", &old.amqp_url)];
    let relay = Proc::spawn(OUTBOXD, &[&["run"], &RUN[..]].concat(), &environment);
    let pid = kept_sessions(&mut old, 1)[0];

    fs::write(&file, &new.database.url).unwrap();
    let queue = new.queue();
    goes_on(&mut new, &queue, &relay);
    wait_for_end(&mut old, pid);
}

fn the_kept_sessions_of_a_relay_and_its_metrics_do_not_block_a_smart_shutdown() {
    let mut server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let _relay = world.start(&[&RUN[..], &["--metrics-addr", "127.0.0.1:0"]].concat());
    kept_sessions(&mut world, 2);
    world.client.query_one(TERMINATE_OTHERS, &[]).unwrap();
    let elsewhere = Servers::shared().database();
    world.client = elsewhere.connect();
    // This call waits for a minute at most.
    server.stop_by("TERM");
}

fn a_kept_session_follows_a_migration_of_a_source_and_ends_at_a_backlog() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    world.sql("create table app (id serial, sent bool default false)");
    world.configure(&format!(
        "[[source]]\ntable = 'app'\npending = 'not sent'\ndone = 'sent = true'\npayload = 'id'\n\
         event_type = \"'{queue}'\""
    ));
    let relay = world.start(&RUN);
    let pid = kept_sessions(&mut world, 1)[0];

    let recreate = "drop table app; create table app (sent bool default false, id text default 'a')";
    for (published, migration) in (1..).zip(["", "alter table app alter id type bigint", recreate]) {
        world.sql(&format!("{migration}; insert into app default values"));
        world.wait_for_published_by(&relay, published);
    }

    world.sql("insert into app select false, n from generate_series(1, 2000) as n");
    world.wait_for_published_by(&relay, 2003);
    wait_for_end(&mut world, pid);
    assert_eq!(lines(&relay, "outage"), 0, "{relay}");
}
