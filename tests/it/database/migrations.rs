//! Migrations beside a relay. A migration waits for the open claims, and the application's writers wait behind it. So no
//! wait for the database may keep a claim open, and none may delay a stop.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use outboxd::Settings;
use outboxd::relay::{Happening, Relay, Stop, Stopped};
use postgres::Client;

use super::{Batch, CLAIMS, EVENTS, RUN, TERMINATE_CLAIMS, behind_a_proxy};
use crate::harness::{Direction, wait_until};
use crate::world::{DEADLINE, World};

/// Half of the time after which the relay gives up on a database that does not answer.
const SOON: Duration = Duration::from_secs(10);

fn wait_for_sessions(client: &mut Client, count: i64, condition: &str) {
    let sql =
        format!("select count(*) from pg_stat_activity where datname = current_database() and {condition}");
    wait_until(&sql, DEADLINE, || {
        (client.query_one(&sql, &[]).unwrap().get::<_, i64>(0) >= count).then_some(())
    });
}

/// The relay once waited for its second claim, which waited for a migration, which waited for the first claim.
///
/// A policy holds the second claim here. A migration would hold it only for the two seconds of its `lock_timeout`, and
/// a busy machine may need longer than that to settle the first claim.
#[test]
fn an_open_claim_is_settled_while_the_next_claim_waits_for_a_lock() {
    let mut world = World::new();
    let (queue, broker, role) = (world.queue(), world.proxy_broker(), world.create_role("select, update"));
    world.insert(&queue, "{}");
    world.sql(
        "create function hold() returns bool language plpgsql set lock_timeout = 0 as
            'begin perform pg_advisory_xact_lock_shared(1); return true; end';
         create policy reading on event_outbox for select using (true);
         create policy locking on event_outbox for update using (case when id > 11 then hold() else true end);
         alter table event_outbox enable row level security;
         select pg_advisory_lock(1)",
    );
    let settings = Settings::builder(&role.url, &world.amqp_url).set("batch_rows", 10).build().unwrap();
    let mut relay = Relay::with(settings);
    assert_eq!(relay.tick(&Stop::new()).tally.published, 1);

    // The first claim takes the rows 2 to 11, and stays open until the second claim waits.
    broker.stall(Direction::ToClient);
    world.insert_many(&queue, 20);
    let draining = thread::spawn(move || relay.tick(&Stop::new()));
    let waiting_since = |world: &mut World| -> Option<String> {
        // A session that waits for a lock has no wait_event while it is awake, as for the check for a deadlock.
        let sql = "select query_start::text from pg_stat_activity join pg_locks using (pid)
            where datname = current_database() and locktype = 'advisory' and not granted";
        world.client.query_opt(sql, &[]).unwrap().map(|row| row.get(0))
    };
    let since = wait_until("the second claim waits", DEADLINE, || waiting_since(&mut world));
    broker.heal();
    world.wait_for_published(11);
    assert_eq!(waiting_since(&mut world), Some(since), "the settle waited until the second claim timed out");

    world.sql("select pg_advisory_unlock(1)");
    assert_eq!(draining.join().unwrap().tally.published, 20);
}

/// A migration that began with `create index` was once granted that lock beside the claim, and then deadlocked with the
/// claim's settle.
#[test]
fn a_migration_runs_after_the_open_claim_and_before_the_next_one() {
    for migration in [
        "alter table event_outbox add column note text",
        "create index on event_outbox (event_type); alter table event_outbox add column note text",
        "reindex table event_outbox",
    ] {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, EVENTS);
        // A role with only column privileges may not use LOCK TABLE.
        let role = world.create_role(
            "select, update (status, published_at, last_retried_at, last_error, fail_count, available_at)",
        );
        let settings = Settings::builder(&role.url, &world.amqp_url).set("batch_rows", 10).build().unwrap();
        let ((tell, claimed), (go_on, gate)) = (mpsc::channel(), mpsc::channel::<()>());
        let relay = Relay::with(settings).observed_by(move |it| {
            if let Happening::Claimed { .. } = it {
                let _ = (tell.send(()), gate.recv());
            }
        });
        let mut other = world.database.connect();
        let _relay = relay.spawn().unwrap();
        claimed.recv_timeout(DEADLINE).unwrap();
        let migrating =
            thread::spawn(move || other.batch_execute(&format!("begin; {migration}")).map(|()| other));
        wait_for_sessions(&mut world.client, 1, "wait_event_type = 'Lock'");
        drop(go_on);
        let mut other = migrating.join().unwrap().unwrap();
        let settled = other.query("select from event_outbox where status = 'PUBLISHED'", &[]).unwrap();
        assert_eq!(settled.len(), 10, "{migration}");
        other.batch_execute("commit").unwrap();
        world.wait_for_published(EVENTS);
        assert_eq!(world.arrivals(&queue).len() as i64, EVENTS, "{migration}");
    }
}

/// From the age of two seconds, the claim looks for a migration once a second. It stays open until there is one.
#[test]
fn a_claim_that_waits_for_a_silent_broker_gives_way_to_a_migration() {
    // Missed heartbeats would end the claim too.
    let mut world = World::new();
    world.amqp_url += "?heartbeat=600";
    let mut batch = Batch::unconfirmed(world, &["--publish-timeout", "10m"]);
    let client = &mut batch.world.client;
    let last_look = format!(
        "select extract(epoch from query_start - xact_start)::float8 {CLAIMS}
         and state = 'idle in transaction' and query like '%pg_blocking_pids(pid)%'"
    );
    let mut age_at_look_after = |earlier: f64| {
        wait_until("the claim looks for a migration", DEADLINE, || {
            let age: f64 = client.query_opt(&last_look, &[]).unwrap()?.get(0);
            (age > earlier).then_some(age)
        })
    };
    let first = age_at_look_after(0.0);
    let second = age_at_look_after(first);
    assert!(first > 1.9 && second > first + 0.9, "the claim looked after {first} s and {second} s");

    let migration = "create index on event_outbox (event_type)";
    client
        .batch_execute(&format!("begin; set local lock_timeout = {}; {migration}", DEADLINE.as_millis()))
        .unwrap();
    let noted = "select from event_outbox where last_error like 'unconfirmed%had to go on%'";
    assert_eq!(client.query(noted, &[]).unwrap().len() as i64, EVENTS);
    batch.broker.heal();
    client.batch_execute("commit").unwrap();
    batch.recovers(EVENTS as usize);
}

/// The observer holds the relay before its first message, until the claim is old enough to look for a migration. The
/// role may not do that, and a statement that failed would end the claim.
#[test]
fn a_claim_sends_once_its_keep_alive_is_answered_even_if_the_role_may_not_see_locks() {
    let (mut world, database) = behind_a_proxy();
    let (queue, role) = (world.queue(), world.create_role("select, update"));
    world.sql("revoke select on pg_locks from public");
    world.insert(&queue, "{}");
    let database = Arc::new(database);
    let network = Arc::clone(&database);
    let settings = Settings::builder(&role.url, &world.amqp_url).build().unwrap();
    let mut relay = Relay::with(settings).observed_by(move |happening| {
        if matches!(happening, Happening::Claimed { events: 1, .. }) {
            network.stall(Direction::ToClient);
            thread::sleep(Duration::from_millis(2100));
        }
    });
    let ticking = thread::spawn(move || relay.tick(&Stop::new()));
    wait_for_sessions(
        &mut world.client,
        1,
        "state = 'idle in transaction' and query like '%has_table_privilege%pg_locks%'",
    );

    // A faulty relay would send the event within this time, or give up its claim.
    thread::sleep(Duration::from_millis(700));
    assert_eq!(world.broker.queue_len(&queue), 0);
    database.heal();
    wait_until("the drain ends", DEADLINE, || ticking.is_finished().then_some(()));
    let tick = ticking.join().unwrap();
    assert!(tick.trouble.is_none() && tick.tally.published == 1, "{tick:?}");
}

/// These tests limit the time of a stop, or take several seconds.
mod slow {
    use super::*;

    #[test]
    fn a_stopping_relay_does_not_wait_for_a_silent_database_while_connecting_or_claiming() {
        for has_session in [true, false] {
            let (mut world, proxy) = behind_a_proxy();
            world.sql(if has_session { "" } else { "begin; lock table event_outbox" });
            let mut direct = world.database.connect();
            let mut relay = world.start(&[&RUN[..], &["--open-timeout", "1m", "--grace", "1m"]].concat());
            if has_session {
                wait_for_sessions(&mut direct, 1, "query like '%synchronous_commit = off%'");
                world.sql("begin; lock table event_outbox");
            }
            wait_for_sessions(&mut direct, 1, "wait_event_type = 'Lock'");
            drop(direct);
            proxy.stall(Direction::ToClient);
            relay.signal("TERM");
            let ended = relay.wait(SOON);
            // On a busy machine the relay's lock_timeout may expire before the signal comes.
            let (_, stopping) = ended.stderr.split_once("stopping: ").unwrap();
            assert!(ended.code == Some(0) && !stopping.contains("level=error"), "{ended:?}");
        }
    }

    #[test]
    fn a_stopping_relay_gives_up_writing_late_confirms_before_its_grace_ends() {
        let (world, database) = behind_a_proxy();
        let mut batch = Batch::unconfirmed(world, &["--grace", "6s"]);
        batch.world.sql(TERMINATE_CLAIMS);
        let mut other = batch.world.database.connect();
        batch.world.sql("begin; lock table event_outbox");
        batch.broker.heal();
        wait_for_sessions(&mut other, 1, "wait_event_type = 'Lock'");
        drop(other);
        database.stall(Direction::ToClient);
        batch.relay.signal("TERM");
        let ended = batch.relay.wait(DEADLINE);
        assert!(ended.code == Some(0) && ended.stderr.contains("sent again"), "{ended:?}");
    }

    #[test]
    fn a_stop_does_not_wait_for_a_running_retention_purge() {
        let mut world = World::new();
        world.insert("old", "{}");
        let sql = "update event_outbox set status = 'PUBLISHED', created_at = 'epoch', published_at = 'epoch';
            create function linger() returns trigger language plpgsql as $$ begin perform pg_sleep(14); return old; end $$;
            create trigger linger before delete on event_outbox for each row execute function linger()";
        world.sql(sql);
        let settings = world.builder().retention(Duration::from_secs(3600)).build().unwrap();
        let relay = Relay::with(settings).spawn().unwrap();
        wait_for_sessions(&mut world.client, 1, "wait_event = 'PgSleep'");
        assert!(matches!(relay.stop(SOON), Stopped::Ended(_)));
    }
}

#[test]
fn a_migration_of_another_table_holds_up_no_command() {
    let mut world = World::new();
    world.insert(&world.queue(), "{}");
    world.sql("create table orders (id bigint primary key, status text); create index on orders (id) where status = 'new'");
    world.sql("begin; alter table orders add note text");
    for command in ["once", "list", "status", "alerts", "check", "init"] {
        let output = world.outboxd(&[command]);
        assert!(output.code == Some(0) && !output.stdout.contains("lock timeout"), "{command}: {output:?}");
    }
    world.sql("rollback");
    assert_eq!(world.published(), 1);
}
