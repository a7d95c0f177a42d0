//! The relay keeps the broker busy while a server is slow or far: it settles in the background, and grows claims and
//! windows.

use std::sync::mpsc;
use std::time::Duration;

use humantime::format_duration;
use outboxd::relay::{Happening, Relay, Stop};

use super::{TERMINATE_CLAIMS, behind_a_proxy};
use crate::harness::{Direction, wait_until};
use crate::world::{DEADLINE, World};

#[test]
fn a_hanging_commit_blocks_no_other_claim() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 100);
    let hang = "create function hang() returns trigger language plpgsql set lock_timeout = 0 as
            $$ begin perform pg_advisory_xact_lock(1); return null; end $$;
        create constraint trigger hang after update on event_outbox deferrable initially deferred
            for each row when (old.id = 1) execute function hang();
        select pg_advisory_lock(1)";
    world.sql(hang);
    let settings = world.builder().set("batch_rows", 10).build().unwrap();
    let (tell, told) = mpsc::channel();
    let relay = Relay::with(settings).observed_by(move |it| {
        if let Happening::Settled { tally, .. } = it {
            let _ = tell.send(tally.published);
        }
    });
    let relay = relay.spawn().unwrap();
    wait_until("the other claims are committed", DEADLINE, || (world.published() == 90).then_some(()));
    assert!(told.try_iter().sum::<u64>() <= 90 && relay.status().trouble.is_none());
    world.sql(&format!("{TERMINATE_CLAIMS}; select pg_advisory_unlock(1)"));
    world.wait_for_published(100);
    assert_eq!(world.arrivals(&queue).len(), 100);
}

#[test]
fn once_opens_only_one_database_session_for_a_few_events() {
    let (mut world, proxy) = behind_a_proxy();
    let queue = world.queue();
    world.insert_many(&queue, 5);
    let before = proxy.accepted();
    assert_eq!(world.once(&[], 0).stdout, "claimed 5: published 5\n");
    assert_eq!(proxy.accepted() - before, 1);
}

#[test]
fn claims_grow_for_a_far_database_up_to_batch_rows() {
    let (mut world, proxy) = behind_a_proxy();
    proxy.delay(Direction::ToClient, Duration::from_millis(10));
    // These events expire unsent, so that the broker's speed on a busy machine does not affect the claim size.
    world.insert_many("any", 5000);
    let settings = world.builder().set("batch_rows", 600).max_age(Duration::from_secs(60)).build().unwrap();
    let (tell, told) = mpsc::channel();
    let mut relay = Relay::with(settings).observed_by(move |it| {
        if let Happening::Claimed { events, .. } = it {
            tell.send(events).unwrap();
        }
    });
    assert_eq!(relay.tick(&Stop::new()).tally.expired, 5000);
    let sizes: Vec<u64> = told.try_iter().collect();
    assert_eq!((sizes[0], sizes.iter().max()), (64, Some(&600)), "{sizes:?}");
}

#[test]
fn a_transaction_pre_opened_on_a_far_database_is_rolled_back_if_no_claim_uses_it() {
    let (mut world, proxy) = behind_a_proxy();
    proxy.delay(Direction::ToClient, Duration::from_millis(10));
    let queue = world.queue();
    let builder = world.builder().set("batch_rows", 20).set("claim_max_idle", format_duration(DEADLINE * 2));
    let mut relay = Relay::with(builder.build().unwrap());
    let sessions = |world: &mut World, condition: &str| -> i64 {
        let sql = format!(
            "select count(*) from pg_stat_activity
             where datname = current_database() and application_name = 'outboxd' and {condition}"
        );
        world.client.query_one(&sql, &[]).unwrap().get(0)
    };
    // Pre-opening needs an idle session, which is opened in the background. No claim is empty, so no claim rolls back.
    wait_until("a transaction is opened ahead", DEADLINE * 2, || {
        world.insert_many(&queue, 40);
        assert_eq!(relay.tick_within(&Stop::new(), None, Some(40)).tally.published, 40);
        wait_until("it ends", DEADLINE, || (sessions(&mut world, "state <> 'idle'") == 0).then_some(()));
        (sessions(&mut world, "query = 'rollback'") > 0).then_some(())
    });
    world.insert_many(&queue, 200);
    let tick = relay.tick(&Stop::new());
    assert!(tick.trouble.is_none() && tick.tally.published == 200, "{tick:?}");
    assert_eq!(world.arrivals(&queue).len() as i64, world.published());
}

#[test]
fn large_rows_arrive_complete_even_if_only_one_database_session_is_allowed() {
    let mut world = World::new();
    let (queue, role) = (world.queue(), world.create_role("all"));
    world.insert_many(&queue, 400);
    let sql = format!(
        "update event_outbox set payload = repeat('x', 20000), headers = '{{\"large\": true}}' where id % 40 = 0;
         alter role {} connection limit 1",
        role.name
    );
    world.sql(&sql);
    world.database.url = role.url;
    let output = world.once(&["--batch-rows", "50", "--batch-bytes", "64KiB"], 0);
    assert!(output.stderr.contains("continuing with one batch of events at a time"), "{output:?}");
    let messages = world.broker.drain_ready(&queue);
    let large = messages.iter().filter(|it| it.text().len() == 20000 && it.headers.contains_key("large"));
    assert_eq!((messages.len(), large.count()), (400, 10));
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn the_publish_window_grows_for_a_distant_broker_unless_the_window_flag_is_given() {
        for (options, expected) in [(&[][..], 257..=2000), (&["--window", "256"], 1..=256)] {
            let mut world = World::new();
            let (queue, proxy) = (world.queue(), world.proxy_broker());
            proxy.delay(Direction::ToClient, Duration::from_millis(400));
            world.insert_many(&queue, 12_000);
            let _relay = world.start(&[&["--workers", "1", "--publish-timeout", "5s"], options].concat());
            world.wait_for_more_published_than(1000);
            // Messages in flight from now on stay unconfirmed, so their number shows the size of the window.
            proxy.swallow(Direction::ToClient, true);
            let sql = "select count(*) filter (where last_error like 'unconfirmed%'), count(*) = (select count(*) from event_outbox)
                from (select last_error from event_outbox for share skip locked) as free";
            let unconfirmed: i64 = wait_until("the claims are settled", DEADLINE, || {
                world
                    .client
                    .query_opt("select from event_outbox where last_error is not null limit 1", &[])
                    .unwrap()?;
                let row = world.client.query_one(sql, &[]).unwrap();
                row.get::<_, bool>(1).then(|| row.get(0))
            });
            assert!(expected.contains(&unconfirmed), "{options:?}: {unconfirmed}");
        }
    }

    #[test]
    fn ordering_keys_that_span_two_claims_cause_few_extra_claims() {
        let (mut world, proxy) = behind_a_proxy();
        proxy.delay(Direction::ToClient, Duration::from_millis(10));
        world.insert_many("any", 4000);
        world.sql("update event_outbox set ordering_key = id / 3");
        let settings =
            world.builder().set("batch_rows", 100).max_age(Duration::from_secs(60)).build().unwrap();
        let (tell, told) = mpsc::channel();
        let mut relay = Relay::with(settings).observed_by(move |it| {
            if let Happening::Claimed { events: events @ 1..=2, .. } = it {
                tell.send(events).unwrap();
            }
        });
        assert_eq!(relay.tick(&Stop::new()).tally.expired, 4000);
        let tiny_claims = told.try_iter().count();
        assert!(tiny_claims <= 5, "{tiny_claims} beside about 40 full ones");
    }
}
