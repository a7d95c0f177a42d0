//! A relay on its own thread inside an application, which observes, nudges and stops it.

mod drain;
mod flush;
mod hosts;
mod stops;

use std::io::Write;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, process, thread};

use outboxd::Settings;
use outboxd::config::Builder;
use outboxd::relay::{Answer, Happening, Reason, Relay, RelayHandle, Stage1, Stop, Stopped};

use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, World};

/// A poll interval so long that no second poll happens during a test.
const NEVER: Duration = Duration::from_secs(3600);

/// Returns a builder for a relay that polls only once.
fn builder(world: &World) -> Builder {
    world.builder().interval(NEVER)
}

fn settings(world: &World) -> Settings {
    builder(world).build().unwrap()
}

fn has_ticked(handle: &RelayHandle) {
    wait_until("the relay has ticked", DEADLINE, || handle.status().last_tick.map(|_| ()));
}

/// Returns the number of rows that no claim has locked.
fn free(world: &mut World) -> i64 {
    let sql = "select count(*) from (select from event_outbox for update skip locked) as free";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// Waits until a claim holds an event. This query locks no row, because the claim would skip a locked one, and the relays
/// of these tests do not poll again.
fn wait_for_claim(world: &mut World) {
    let sql = "select from pg_stat_activity \
        where datname = current_database() and state = 'idle in transaction' and backend_xid is not null";
    wait_until("an event is claimed", DEADLINE, || {
        (world.client.execute(sql, &[]).unwrap() > 0).then_some(())
    });
}

/// The test's lock stands for another replica, which has claimed the first event before the second was committed.
#[test]
fn a_nudge_sends_an_event_whose_predecessor_another_relay_is_still_sending() {
    let mut world = World::new();
    let queue = world.queue();
    let (seen, ticks) = mpsc::channel();
    let relay = Relay::with(settings(&world)).observed_by(move |happening| {
        if matches!(happening, Happening::Ticked { .. }) {
            let _ = seen.send(());
        }
    });
    let handle = relay.spawn().unwrap();
    ticks.recv_timeout(DEADLINE).unwrap();
    let [first, _] = [(); 2].map(|()| {
        world.insert_with(&queue, "{}", "ordering_key, created_at", "'k', now() - interval '1 hour'")
    });
    let mut replica = world.database.connect();
    replica
        .batch_execute(&format!("begin; update event_outbox set status = 'PUBLISHED' where id = {first}"))
        .unwrap();
    handle.nudge();
    ticks.recv_timeout(DEADLINE).unwrap();
    replica.batch_execute("commit").unwrap();
    world.wait_for_published(2);
}

#[test]
fn a_nudge_sends_an_event_before_the_next_poll() {
    let mut world = World::new();
    let queue = world.queue();
    let handle = Relay::with(settings(&world)).spawn().unwrap();
    has_ticked(&handle);
    assert!(format!("{handle:?}").contains("last_tick: Some("), "the debug output has the status");
    world.insert(&queue, "{}");
    handle.nudge();
    world.wait_for_published(1);
    let Stopped::Ended(total) = handle.stop(DEADLINE) else { panic!() };
    assert_eq!((total.claimed, total.published), (1, 1));
}

#[test]
fn two_relays_in_one_process_serve_their_own_databases_independently() {
    let mut worlds = [World::new(), World::new()];
    let queues: Vec<String> = worlds.iter().map(World::queue).collect();
    for (world, queue) in worlds.iter_mut().zip(&queues) {
        world.insert(queue, "{}");
    }
    let handles: Vec<RelayHandle> =
        worlds.iter().map(|world| Relay::with(settings(world)).spawn().unwrap()).collect();
    for world in &mut worlds {
        world.wait_for_published(1);
    }
    for handle in handles {
        assert!(matches!(handle.stop(DEADLINE), Stopped::Ended(total) if total.published == 1));
    }
}

#[test]
fn the_observer_and_the_status_report_the_start_and_end_of_an_outage() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    proxy.refuse(true);
    let (tell, told) = mpsc::channel();
    let relay = Relay::with(settings(&world)).observed_by(move |happening| {
        let word = match happening {
            Happening::TroubleBegan(_) => "began",
            Happening::TroubleEnded => "ended",
            _ => return,
        };
        let _ = tell.send(word);
    });
    let handle = relay.spawn().unwrap();
    let trouble = wait_until("the trouble shows", DEADLINE, || handle.status().trouble);
    assert!(trouble.error.to_string().contains("broker"), "{trouble:?}");
    proxy.refuse(false);
    wait_until("the trouble is over", DEADLINE, || handle.status().trouble.is_none().then_some(()));
    assert!(matches!(handle.stop(DEADLINE), Stopped::Ended(_)));
    let told: Vec<&str> = told.into_iter().collect();
    assert_eq!((told.first(), told.last()), (Some(&"began"), Some(&"ended")), "{told:?}");
}

/// An application builds its own metrics and watchdog on these calls.
#[test]
fn an_observer_sees_each_step_of_a_tick_with_its_duration() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 3);
    world.insert("nobody.asks", "{}");
    let (tell, told) = mpsc::channel();
    let counts = tell.clone();
    let relay = Relay::with(settings(&world)).observed_by(move |happening| {
        let what = match happening {
            Happening::Contact { server, contact } => format!("{server} {contact:?}"),
            Happening::Claimed { events, took } if !took.is_zero() => format!("claimed {events}"),
            Happening::Answered { took } if !took.is_zero() => "answered".into(),
            Happening::Completed { events, took } if !took.is_zero() => format!("completed {events}"),
            Happening::Settled { tally, took } if !took.is_zero() => format!("settled {tally}"),
            Happening::Decided { settlement, .. } => match Reason::of(settlement) {
                Some(reason) => format!("failed: {}", reason.as_str()),
                None => return,
            },
            Happening::Ticked { tally, trouble, .. } => format!("ticked {tally}, trouble {trouble:?}"),
            _ => return,
        };
        let _ = tell.send(what);
    });
    // A relay can have a second observer.
    let mut relay = relay.observed_by(move |happening| {
        if matches!(happening, Happening::Alive) {
            let _ = counts.send("alive".into());
        }
    });
    let _ = relay.tick(&Stop::new());
    relay.close();
    let told: Vec<String> = told.into_iter().collect();
    let (alive, told): (Vec<String>, Vec<String>) = told.into_iter().partition(|it| it == "alive");
    assert!(!alive.is_empty());
    let (answers, mut told): (Vec<String>, Vec<String>) = told.into_iter().partition(|it| it == "answered");
    assert_eq!(answers.len(), 4);
    // The unroutable event is decided when the broker's answer arrives, which may be before or after the other answers.
    let refused = told.iter().position(|it| it == "failed: unroutable").map(|at| told.remove(at));
    assert!(refused.is_some(), "{told:?}");
    let expected = [
        "broker Connected",
        "claimed 4",
        "completed 4",
        "settled claimed 4: published 3, failed 1",
        "database Connected",
        "ticked claimed 4: published 3, failed 1, trouble None",
    ];
    assert_eq!(told, expected);
}

#[test]
fn an_observer_panic_stops_the_relay_but_not_the_application() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let relay = Relay::with(settings(&world)).observed_by(|_| panic!("no host likes this"));
    let handle = relay.spawn().unwrap();
    let reason = wait_until("the panic is told", DEADLINE, || handle.status().panicked);
    assert_eq!(reason, "no host likes this");
    let unflushed = handle.flush(DEADLINE).unwrap_err();
    assert!(unflushed.what().ends_with("the relay has panicked: no host likes this"), "{unflushed}");
    assert_eq!(handle.stop(DEADLINE), Stopped::Panicked(reason));
    wait_until("the claim is given up", DEADLINE, || (free(&mut world) == 1).then_some(()));
}

#[test]
fn a_relay_can_tick_start_and_be_dropped_inside_an_async_runtime() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut relay = Relay::with(settings(&world));
    let tick = runtime.block_on(async { relay.tick(&Stop::new()) });
    assert_eq!(tick.tally.published, 1, "{tick:?}");
    let handle = runtime.block_on(async { Relay::with(settings(&world)).spawn() }).unwrap();
    has_ticked(&handle);
    runtime.block_on(async move { drop((handle, relay)) });
}

#[test]
fn drain_keeps_trying_through_an_outage_until_its_time_limit() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let proxy = world.proxy_broker();
    proxy.refuse(true);
    let (failed, failure) = mpsc::channel();
    let mut relay = Relay::with(settings(&world)).observed_by(move |happening| {
        if let Happening::Ticked { trouble: Some(_), .. } = happening {
            failed.send(()).unwrap();
        }
    });
    let tick = relay.drain(&Stop::new(), Duration::from_millis(300));
    failure.try_iter().for_each(drop);
    assert!(tick.trouble.is_some() && tick.tally.published == 0, "{tick:?}");
    let drained = thread::scope(|scope| {
        let draining = scope.spawn(|| relay.drain(&Stop::new(), DEADLINE));
        failure.recv_timeout(DEADLINE).unwrap();
        proxy.refuse(false);
        draining.join().unwrap()
    });
    assert!(drained.trouble.is_none() && drained.tally.published == 1, "{drained:?}");
}

/// These tests start hundreds of relays.
mod slow {
    use super::*;

    const CYCLES: usize = 50;
    const STAGE1_CYCLES: usize = 30;
    const LISTENING_CYCLES: usize = 40;
    const CHILD: &str = "OUTBOXD_TEST_CYCLES";

    /// Threads and descriptors are counted in a child process, where no other test opens any.
    #[test]
    fn fifty_starts_and_stops_leak_no_thread_and_no_descriptor() {
        let world = World::new();
        let urls = format!("{} {}", world.database.url, world.amqp_url);
        let program = env::current_exe().unwrap();
        let test = ["--exact", "rust::background::slow::fifty_cycles_in_a_child", "--nocapture"];
        let output = Proc::run(program, &test, &[(CHILD, &urls)], DEADLINE * 3);
        assert_eq!(output.code, Some(0), "{output:?}");
        let line = output.stdout.lines().find(|line| line.starts_with("more than after the first"));
        assert_eq!(line, Some("more than after the first: 0 threads, 0 descriptors"), "{output:?}");
    }

    #[test]
    fn fifty_cycles_in_a_child() {
        // This test does nothing unless the test above starts it as a child process.
        let Ok(urls) = env::var(CHILD) else { return };
        let (database_url, amqp_url) = urls.split_once(' ').unwrap();
        let cycle = |listen: bool| {
            let builder = Settings::builder(database_url, amqp_url).interval(NEVER).listen(listen);
            let settings = builder.min_age(Duration::from_secs(30)).build().unwrap();
            let handle = Relay::with(settings).spawn().unwrap();
            has_ticked(&handle);
            assert!(matches!(handle.stop(DEADLINE), Stopped::Ended(_)));
        };
        let stage1_cycle = || {
            let settings = Settings::builder(database_url, amqp_url).build().unwrap();
            let stage1 = Stage1::start_with(settings).unwrap();
            assert_eq!(stage1.publish_now(&["nowhere"], DEADLINE), [Answer::NotFound]);
        };
        let count = |folder: &str| fs::read_dir(format!("/proc/{}/{folder}", process::id())).unwrap().count();
        let counts = || (count("task"), count("fd"));
        // Threads and descriptors may take a moment to disappear after a stop.
        let at_rest = || {
            let mut before = counts();
            loop {
                thread::sleep(Duration::from_millis(500));
                let now = counts();
                if now == before {
                    return now;
                }
                before = now;
            }
        };
        cycle(false);
        cycle(true);
        stage1_cycle();
        let first = at_rest();
        (0..CYCLES).for_each(|_| cycle(false));
        (0..LISTENING_CYCLES).for_each(|_| cycle(true));
        (0..STAGE1_CYCLES).for_each(|_| stage1_cycle());
        let last = at_rest();
        let (threads, descriptors) = (last.0.saturating_sub(first.0), last.1.saturating_sub(first.1));
        // The test runner may capture `println!`, so this writes to standard output directly.
        let text = format!("\nmore than after the first: {threads} threads, {descriptors} descriptors\n");
        std::io::stdout().write_all(text.as_bytes()).unwrap();
    }
}
