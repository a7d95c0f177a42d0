//! In every state, `stop` returns within its limit and says whether it had to leave the relay's thread running.

use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use humantime::format_duration;
use outboxd::Settings;
use outboxd::relay::{Happening, Relay, RelayHandle, Stop, Stopped};

use super::{builder, free, has_ticked, settings, wait_for_claim};
use crate::harness::{Direction, Postgres, PostgresOptions, Servers, breakable, wait_until};
use crate::world::{DEADLINE, World, init};

/// How far a stop may exceed its limit on a busy machine. A stop that waited for a server would take 15 s or more.
const SLACK: Duration = Duration::from_secs(6);

/// The longest time that dropping a `RelayHandle` may block.
const DROP_MAX: Duration = Duration::from_secs(2);

const ONE: Duration = Duration::from_secs(1);

/// Stops the relay, asserts that the call keeps to `limit`, and returns whether the relay's thread ended.
fn ends(handle: RelayHandle, limit: Duration) -> bool {
    let started = Instant::now();
    let stopped = handle.stop(limit);
    assert!(started.elapsed() < limit.saturating_add(SLACK), "{:?} for {limit:?}", started.elapsed());
    assert!(!matches!(stopped, Stopped::Panicked(_)), "{stopped:?}");
    matches!(stopped, Stopped::Ended(_))
}

fn drops(handle: RelayHandle) {
    let started = Instant::now();
    drop(handle);
    assert!(started.elapsed() < DROP_MAX + SLACK, "{:?}", started.elapsed());
}

fn is_in_trouble(handle: &RelayHandle) {
    wait_until("trouble", DEADLINE, || handle.status().trouble.map(|_| ()));
}

/// Makes each statement of this kind on the outbox take a fifth of a second longer, until the trigger is dropped.
fn slow_down(world: &mut World, statement: &str) {
    let sql = format!(
        "create function pause() returns trigger language plpgsql as 'begin perform pg_sleep(0.2); return null; end';
         create trigger pause after {statement} on event_outbox execute function pause()"
    );
    world.sql(&sql);
}

/// A server that accepts connections and says nothing.
fn silent() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

#[test]
fn a_drain_without_a_time_limit_returns_when_it_is_done_or_asked_to_stop() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let mut relay = Relay::with(settings(&world));
    let tick = relay.drain(&Stop::new(), Duration::MAX);
    assert_eq!(tick.tally.published, 1, "{tick:?}");
    relay.close();
    // Neither server can be reached, so only the stop request can end this drain.
    let settings = Settings::builder("postgres://u@127.0.0.1:1/d", "amqp://127.0.0.1:1").build().unwrap();
    let mut relay = Relay::with(settings);
    let stop = Stop::new();
    thread::scope(|scope| {
        let drains = scope.spawn(|| relay.drain(&stop, Duration::MAX));
        stop.request();
        wait_until("it ends", DEADLINE, || drains.is_finished().then_some(()));
    });
}

/// These tests limit the time of a stop.
mod slow {
    use super::*;

    #[test]
    fn a_relay_stops_during_a_long_purge() {
        const MANY: i64 = 100_000;
        let mut world = World::new();
        let sql = "insert into event_outbox (event_id, event_type, payload, status, created_at, published_at) \
            select n::text, 't', '{}', 'PUBLISHED', '2020-01-01', '2020-01-01' from generate_series(1, $1::bigint) as n";
        world.client.execute(sql, &[&MANY]).unwrap();
        slow_down(&mut world, "delete");
        for dropped in [false, true] {
            let settings = builder(&world).retention(ONE).build().unwrap();
            let handle = Relay::with(settings).spawn().unwrap();
            let before = world.published();
            wait_until("it is under way", DEADLINE, || (world.published() < before).then_some(()));
            if dropped {
                drops(handle);
            } else {
                assert!(ends(handle, DEADLINE));
            }
        }
        assert!(world.published() > 0, "it was done already");
    }

    #[test]
    fn stop_returns_in_time_while_the_broker_is_blocked_or_frozen() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        for (number, dropped) in [(1, false), (2, true)] {
            for fault in ["alarm", "freeze"] {
                // A stop waits for confirms for half of `grace`, unless its caller's limit is shorter.
                let settings = builder(&world).grace(DEADLINE).build().unwrap();
                let handle = Relay::with(settings).spawn().unwrap();
                has_ticked(&handle);
                if fault == "alarm" {
                    rabbit.memory_alarm(true);
                } else {
                    rabbit.freeze();
                }
                world.insert(&queue, "{}");
                handle.nudge();
                wait_for_claim(&mut world);
                if dropped {
                    drops(handle);
                } else {
                    ends(handle, ONE);
                }
                if fault == "alarm" {
                    rabbit.memory_alarm(false);
                } else {
                    rabbit.thaw();
                }
                // A thread that was left running may still mark the event.
                wait_until("all are PUBLISHED", DEADLINE, || {
                    world.outboxd(&["once", "--min-age", "0s"]);
                    (world.count("WAITING") == 0).then_some(())
                });
            }
            assert_eq!(world.published(), 2 * number);
        }
        let sql = "select sum(fail_count) from event_outbox";
        assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 0);
    }

    #[test]
    fn stop_returns_in_time_while_the_database_is_down_or_frozen() {
        let mut postgres = Postgres::start(&PostgresOptions::default());
        let world = World::on(postgres.database_from("outbox", init), Servers::shared().amqp_url());
        for dropped in [false, true] {
            let handle = Relay::with(settings(&world)).spawn().unwrap();
            has_ticked(&handle);
            postgres.freeze();
            handle.nudge();
            thread::sleep(Duration::from_millis(100)); // The relay may or may not be in a call by then.
            if dropped {
                drops(handle);
            } else {
                ends(handle, ONE);
            }
            postgres.thaw();
            postgres.stop();
            let handle = Relay::with(settings(&world)).spawn().unwrap();
            is_in_trouble(&handle);
            if dropped {
                drops(handle);
            } else {
                assert!(ends(handle, DEADLINE));
            }
            postgres.restart();
        }
    }

    #[test]
    fn drain_claims_nothing_after_its_time_limit() {
        const MANY: i64 = 500;
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, MANY);
        slow_down(&mut world, "update");
        let settings = builder(&world).set("batch_rows", 20).build().unwrap();
        let mut relay = Relay::with(settings);
        let stop = Stop::new();
        let tick = relay.drain(&stop, Duration::from_millis(500));
        assert!(tick.more && tick.trouble.is_none(), "{tick:?}");
        let left = world.count("WAITING");
        assert!(left > 0 && world.published() == MANY - left);
        world.sql("drop trigger pause on event_outbox");
        // The time limit applied only to that call of `drain`.
        assert!(!relay.tick(&stop).more);
        assert_eq!(world.published(), MANY);
    }

    #[test]
    fn a_relay_stops_while_it_connects_to_a_silent_server() {
        let world = World::new();
        for is_database in [true, false] {
            for dropped in [false, true] {
                // Each round has a new listener, so that the previous relay's connection is not mistaken for this
                // relay's.
                let (listener, port) = silent();
                let builder = if is_database {
                    Settings::builder(&format!("postgres://u@127.0.0.1:{port}/d"), &world.amqp_url)
                } else {
                    Settings::builder(&world.database.url, &format!("amqp://127.0.0.1:{port}"))
                };
                let settings = builder.set("open_timeout", format_duration(DEADLINE)).build().unwrap();
                let handle = Relay::with(settings).spawn().unwrap();
                let _connection = listener.accept().unwrap();
                if dropped {
                    drops(handle);
                } else {
                    assert!(ends(handle, DEADLINE / 2), "no wait for a connection delays a stop");
                }
            }
        }
    }

    #[test]
    fn a_relay_stops_while_it_waits_for_a_poll_or_a_reconnect() {
        let world = World::new();
        for amqp_url in [world.amqp_url.as_str(), "amqp://127.0.0.1:1"] {
            for dropped in [false, true] {
                let settings = builder(&world).set("amqp_url", amqp_url).build().unwrap();
                let handle = Relay::with(settings).spawn().unwrap();
                has_ticked(&handle);
                if dropped {
                    drops(handle);
                } else {
                    // The relay must stop without needing a time limit.
                    assert!(ends(handle, Duration::MAX));
                }
            }
        }
    }

    #[test]
    fn a_relay_stopped_during_a_large_backlog_leaves_no_row_locked() {
        const MANY: i64 = 3_000;
        let mut world = World::new();
        let (queue, proxy) = (world.queue(), world.proxy_broker());
        world.insert_many(&queue, MANY);
        // With eight events to a round trip, the backlog lasts for more than seven seconds.
        proxy.delay(Direction::ToClient, Duration::from_millis(20));
        for dropped in [false, true] {
            let settings = builder(&world).set("workers", 2).set("window", 4).build().unwrap();
            let handle = Relay::with(settings).spawn().unwrap();
            let before = world.published();
            world.wait_for_more_published_than(before);
            if dropped {
                drops(handle);
            } else {
                assert!(ends(handle, DEADLINE));
            }
            let left = MANY - world.published();
            assert!(left > 0, "it was done already");
            wait_until("the rest is free", DEADLINE, || (free(&mut world) == MANY).then_some(()));
        }
        assert_eq!(i64::from(world.broker.queue_len(&queue)), world.published());
    }

    #[test]
    fn stop_returns_in_time_while_an_observer_blocks() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert(&queue, "{}");
        let (tell, told) = mpsc::channel();
        let (go_on, waits) = mpsc::channel::<()>();
        let relay = Relay::with(settings(&world)).observed_by(move |happening| {
            if matches!(happening, Happening::Decided { .. }) {
                tell.send(()).unwrap();
                let _ = waits.recv();
            }
        });
        let handle = relay.spawn().unwrap();
        told.recv().unwrap();
        // None of these calls waits for the observer.
        handle.nudge();
        assert!(handle.status().last_tick.is_none());
        assert!(!ends(handle, Duration::from_millis(300)));
        drop(go_on);
        // The thread that was left running still publishes its event.
        world.wait_for_published(1);
        assert_eq!(world.arrivals(&queue).len(), 1);
    }
}
