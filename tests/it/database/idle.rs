//! A relay without unfinished events asks the server little, and still notices what would keep it from publishing.
//!
//! After a slow answer a relay rightly claims, so these tests wait until its polls have the expected statements.

use std::fs;

use super::ordinary_day::{Day, IDLE, LIST, LOCK};
use crate::harness::{Pooler, wait_until};
use crate::world::{DEADLINE, temp_path};

pub const SETTINGS: &str = "set transaction isolation level read committed;\n\
    set local statement_timeout = '2s';\nset local enable_sort = off;\n";
const GUARDS: &str = "set local jit = off;\nset local time zone default;\n";
const SOURCE: &str =
    "[[source]]\ntable = 'app'\npending = 'not sent'\ndone = 'sent = true'\npayload = 'id'\n";

/// Returns the text of each round trip since the count began.
fn round_trips(day: &Day) -> Vec<String> {
    // The server indents an entry's further lines with a tab.
    let log = day.log().replace("\n\t", "\0");
    let text = |entry: &str| Some(entry.split_once("LOG: ")?.1.split_once(": ")?.1.replace('\0', "\n"));
    log.lines().filter_map(text).collect()
}

/// Waits for round trips in a row that begin with these texts, and returns them.
pub fn wait_for_round_trips(day: &Day, beginnings: &[&str]) -> Vec<String> {
    let fits = |texts: &&[String]| texts.iter().zip(beginnings).all(|(text, it)| text.starts_with(it));
    wait_until(&format!("the relay sends {beginnings:?}"), DEADLINE, || {
        round_trips(day).windows(beginnings.len()).find(fits).map(Vec::from)
    })
}

#[test]
fn an_idle_relay_reads_the_columns_once_and_polls_in_one_round_trip_with_a_prepared_query() {
    let mut day = Day::new();
    day.begin_count();
    let _relay = day.start();
    wait_until("the indexes are checked", DEADLINE, || (day.count("as is_valid") > 0).then_some(()));
    let log = day.log();
    let sessions = log.matches("as has_transaction_timeout").count();
    assert!((1..=sessions).contains(&log.matches("as holds_words").count()), "{log}");

    let poll = format!("{SETTINGS}execute ");
    let polls = wait_for_round_trips(&day, &[&poll, &poll, &poll]);
    assert!(polls.iter().all(|text| text.split(';').count() == 4), "{polls:?}");
}

/// A SERIALIZABLE read of the outbox would close a cycle with these two transactions, which can be serialized by themselves.
#[test]
fn an_idle_poll_leaves_nothing_on_a_poolers_session_and_fails_no_serializable_transaction() {
    let mut day = Day::new();
    day.world.sql("create table stock as select 0 as count");
    let (mut first, mut second) = (day.world.database.connect(), day.world.database.connect());
    let pooler = Pooler::to(day.server.port(), &["default_pool_size = 1"]);
    day.world.database.url = pooler.url(&day.world.database.name);
    let _relay = day.start();
    let poll = format!("{SETTINGS}select true as found");
    wait_for_round_trips(&day, &[&poll, &poll, &poll]);
    let sql = "select current_setting('statement_timeout') || ' ' || current_setting('enable_sort')";
    let rows = day.world.database.connect().query_typed(sql, &[]).unwrap();
    assert_eq!(rows[0].get::<_, &str>(0), "0 on");
    assert_eq!(day.count("WARNING"), 0);

    let serializable = "set session characteristics as transaction isolation level serializable";
    day.world.database.connect().batch_execute(serializable).unwrap();

    first.batch_execute("begin isolation level serializable; table stock").unwrap();
    second.batch_execute("begin isolation level serializable; update stock set count = 1; commit").unwrap();
    day.begin_count();
    wait_for_round_trips(&day, &[&poll, &poll]);
    first.batch_execute("select outbox_append('t', '{}'); commit").unwrap();
}

#[test]
fn each_idle_poll_avoids_jit_where_it_may_sort() {
    let mut day = Day::new();
    day.world.sql("create table archive () inherits (event_outbox)");
    let _relay = day.start();
    wait_for_round_trips(&day, &[&format!("{SETTINGS}{GUARDS}execute ")]);
    let mut polls = round_trips(&day).into_iter().filter(|text| text.starts_with(SETTINGS));
    assert!(polls.all(|text| text.contains(GUARDS)));
}

#[test]
fn each_idle_poll_has_the_configured_time_zone() {
    let day = Day::new();
    day.world.configure("time_zone = 'Asia/Tokyo'");
    let _relay = day.start();
    wait_for_round_trips(
        &day,
        &[&format!("{SETTINGS}{}execute ", GUARDS.replace("default", "'Asia/Tokyo'"))],
    );
}

#[test]
fn the_first_idle_poll_of_a_session_finds_a_lost_privilege() {
    let mut day = Day::new();
    let role = day.world.create_role("select, update");
    day.world.database.url = role.url;
    let mut relay = day.start();
    wait_for_round_trips(&day, &[&format!("{SETTINGS}{GUARDS}explain (costs off) update")]);
    assert!(!relay.output().1.contains("permission denied"), "{relay}");
    day.world.sql(&format!("revoke update on event_outbox from {}", role.name));
    day.end_sessions_of(&role.name);
    relay.wait_for_line("permission denied", DEADLINE);
}

/// The relay replaces its lost session at once, so no outage makes it claim.
#[test]
fn the_first_idle_poll_of_a_session_finds_a_standby() {
    let mut day = Day::new();
    let standby = day.server.standby();
    let (port, url) = (day.server.port(), &mut day.world.database.url);
    *url = url.replace(&format!(":{port}/"), &format!(":{port},127.0.0.1:{}/", standby.port()));
    *url += "?target_session_attrs=any";
    let mut relay = day.start();
    wait_for_round_trips(&day, &[&format!("{SETTINGS}{GUARDS}explain")]);
    day.server.kill();
    relay.wait_for_line("the server takes no writes", DEADLINE);
}

/// The policy is slow only under the timeout of an idle poll.
#[test]
fn an_idle_poll_that_times_out_is_followed_by_a_claim_and_is_no_outage() {
    let mut day = Day::new();
    day.world.database.url = day.world.create_role("select, update").url;
    day.world.sql(
        "alter table event_outbox enable row level security;
        create policy slow on event_outbox using (
            case when current_setting('statement_timeout') = '2s' then pg_sleep(60)::text = '' else true end
        )",
    );
    let relay = day.start();
    wait_until("an idle poll meets an event", DEADLINE, || {
        day.begin_count();
        wait_for_round_trips(&day, &[SETTINGS]);
        day.publish(&relay, "null");
        (day.count("statement timeout") > 0).then_some(())
    });
    assert_eq!(day.count("statement timeout"), 1);
    assert!(!relay.output().1.contains("timeout (SQLSTATE"), "{relay}");
}

#[test]
fn a_wake_up_and_a_poll_beside_a_blocked_event_do_not_ask_whether_the_table_is_idle() {
    let mut day = Day::new();
    assert_eq!(day.world.outboxd(&["init", "--notify"]).code, Some(0));
    let relay = day.world.start(&["--listen", "--interval", "1h"]);
    wait_until("the relay has polled", DEADLINE, || (day.count(LOCK) > 0).then_some(()));
    day.publish(&relay, "null");
    assert_eq!(day.count(IDLE), 0);
    drop(relay);

    day.world.insert_with(&day.queue, "{}", "ordering_key, available_at", "'k', now() + interval '1 day'");
    day.world.insert_with(&day.queue, "{}", "ordering_key", "'k'");
    let _relay = day.start();
    day.idle();
    assert_eq!(day.count(IDLE), 0);
}

#[test]
fn an_idle_poll_of_a_source_takes_one_round_trip_and_a_moved_row_is_claimed_directly() {
    let mut day = Day::new();
    day.world.sql("create table app (id serial, sent bool default false)");
    day.world.configure(&format!("{SOURCE}event_type = \"'{}'\"", day.queue));
    let relay = day.start();
    let of_outbox = format!("{SETTINGS}execute ");
    let poll = wait_for_round_trips(&day, &[&of_outbox, "begin", &of_outbox, "begin"]);
    for text in ["lock_timeout", "jit", "\ncommit"] {
        assert_eq!(poll[..2].concat().matches(text).count(), 1, "{text} in {poll:?}");
    }

    wait_until("a claim directly follows a move", DEADLINE, || {
        day.begin_count();
        wait_for_round_trips(&day, &[SETTINGS]);
        let published = day.world.published();
        day.world.sql("insert into app default values");
        day.world.wait_for_published_by(&relay, published + 1);
        let log = day.log();
        let (until_claim, _) = log.split_once("outboxd_read")?.1.split_once("as identity")?;
        (until_claim.contains(LIST) && !until_claim.contains(IDLE)).then_some(())
    });
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn the_metrics_read_the_backlog_only_if_an_event_is_dead_or_unfinished_and_no_reminder() {
        let of_backlog = ["outboxd_judged as", "refused as materialized", "outboxd_waiting as"];
        let mut day = Day::new();
        for (status, is_read) in [("SKIPPED", false), ("WAITING", false), ("FAILED", true), ("DEAD", true)] {
            day.world.sql("delete from event_outbox");
            day.world.insert_with(
                &day.queue,
                "{}",
                "status, available_at",
                &format!("'{status}', now() + interval '1 day'"),
            );
            let path = temp_path();
            day.begin_count();
            // With a `min_age`, the relay also reads the backlog after its first poll, to log what it waits for.
            let _relay = day.world.start(&["--min-age", "0s", "--metrics-file", path.to_str().unwrap()]);
            wait_until("the metrics are written", DEADLINE, || {
                fs::read_to_string(&path).ok().filter(|text| text.contains("\noutboxd_blocked_keys"))
            });
            assert_eq!(of_backlog.map(|text| day.count(text) > 0), [is_read; 3], "{status}");
        }
    }
}
