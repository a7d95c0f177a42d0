//! Migrations beside a relay. A migration waits for the open claims, and the application's writers wait behind it. So no
//! wait for the database may keep a claim open, and none may delay a stop.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use outboxd::config::Config;
use outboxd::relay::{Happening, Relay, Stopped};
use postgres::Client;

use super::{Batch, EVENTS, RUN, TERMINATE_CLAIMS, behind_a_proxy};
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

/// The relay once waited for its second claim, which waited for the migration, which waited for the first claim. And a
/// migration that began with `create index` was granted that lock beside the claim, and then deadlocked with its settle.
#[test]
fn a_migration_waits_for_the_open_claim_and_not_for_the_next_one() {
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
        let mut config = Config::new(&role.url, &world.amqp_url).unwrap();
        config.claim.batch_rows = 10;
        let ((tell, claimed), (go_on, gate)) = (mpsc::channel(), mpsc::channel::<()>());
        let relay = Relay::new(config).observed_by(move |it| {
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
        let began = Instant::now();
        drop(go_on);
        let mut other = migrating.join().unwrap().unwrap();
        assert!(began.elapsed() < Duration::from_secs(2), "{migration} waited for the relay's lock_timeout");
        let settled = other.query("select from event_outbox where status = 'PUBLISHED'", &[]).unwrap();
        assert_eq!(settled.len(), 10, "{migration}");
        other.batch_execute("commit").unwrap();
        world.wait_for_published(EVENTS);
        assert_eq!(world.arrivals(&queue).len() as i64, EVENTS, "{migration}");
    }
}

#[test]
fn a_stopping_relay_does_not_wait_for_a_silent_database_while_connecting_or_claiming() {
    for has_session in [true, false] {
        let (mut world, proxy) = behind_a_proxy();
        world.sql(if has_session { "" } else { "begin; lock table event_outbox" });
        let mut direct = world.database.connect();
        let mut relay = world.start(&[&RUN[..], &["--open-timeout", "1m", "--grace", "1m"]].concat());
        if has_session {
            wait_for_sessions(&mut direct, 1, "query = 'rollback'");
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
    let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap();
    config.retention = Some(Duration::from_secs(3600));
    let relay = Relay::start(config).unwrap();
    wait_for_sessions(&mut world.client, 1, "wait_event = 'PgSleep'");
    assert!(matches!(relay.stop(SOON), Stopped::Ended(_)));
}

/// This test waits until a claim is old enough to give way.
mod slow {
    use super::*;

    #[test]
    fn a_claim_that_waits_for_a_silent_broker_gives_way_to_a_migration() {
        let mut batch = Batch::unconfirmed(World::new(), &["--publish-timeout", "50s"]);
        let client = &mut batch.world.client;
        client
            .batch_execute("begin; set local lock_timeout = '10s'; create index on event_outbox (event_type)")
            .unwrap();
        let noted =
            client.query("select from event_outbox where last_error like 'unconfirmed%'", &[]).unwrap();
        assert_eq!(noted.len() as i64, EVENTS);
        batch.broker.heal();
        client.batch_execute("commit").unwrap();
        batch.recovers(EVENTS as usize);
    }
}
