//! If nobody reads standard error, the relay keeps publishing, stops in time, and later logs how many lines it dropped.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::thread;

use super::{QUICK, Urls};
use crate::harness::{Direction, Proc, Proxy, free_port, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, temp_path};

/// Returns a socket pair whose buffer is full, so that a write to standard error blocks until the test reads.
fn full() -> (UnixStream, Stdio) {
    let (reader, mut stderr) = UnixStream::pair().unwrap();
    stderr.set_nonblocking(true).unwrap();
    loop {
        match stderr.write(&[b'.'; 1]) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("{error}"),
        }
    }
    stderr.set_nonblocking(false).unwrap();
    (reader, Stdio::from(OwnedFd::from(stderr)))
}

#[test]
fn an_unread_log_does_not_block_publishing_and_dropped_lines_are_counted() {
    const EVENTS: i64 = 4000;
    let mut world = World::new();
    let (proxy, amqp_url) = Proxy::in_front_of(&world.amqp_url);
    let queue = world.queue();
    let (mut reader, stderr) = full();
    let urls = Urls { amqp: amqp_url, ..Urls::of(&world) };
    let wide = ["--publish-timeout", "10m", "--batch-rows", "4000", "--window", "4000", "-v"];
    let arguments = [&["run"], &QUICK[..], &wide].concat();
    let mut relay = Proc::spawn_onto(stderr, OUTBOXD, &arguments, &urls.and(&[]));
    // These events let the relay's claims grow to their full size.
    world.insert_many(&queue, 300);
    world.wait_for_published_by(&relay, 300);

    // No confirm arrives. With `-v` that logs a line per event, which is more than the log's buffer holds.
    proxy.swallow(Direction::ToClient, true);
    world.insert_many(&queue, EVENTS);
    wait_until("the broker has them all", DEADLINE, || {
        (i64::from(world.broker.queue_len(&queue)) == EVENTS + 300).then_some(())
    });
    proxy.reset();
    proxy.heal();
    world.wait_for_published_by(&relay, EVENTS + 300);

    let reading = thread::spawn(move || {
        let mut told = String::new();
        reader.read_to_string(&mut told).map(|_| told)
    });
    relay.signal("TERM");
    let ended = relay.wait(DEADLINE);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let told = reading.join().unwrap().unwrap();
    let told = told.trim_start_matches('.');
    let about = |words: &str| told.lines().filter(|line| line.contains(words)).count();
    let count = |line: &str| line.rsplit_once(" dropped=").and_then(|(_, count)| count.parse::<usize>().ok());
    let dropped: usize = told.lines().filter_map(count).sum();
    assert_eq!(about("msg=started"), 1, "{told}");
    assert!(
        about("level=warn msg=\"log lines were dropped: standard error was not read fast enough\"") >= 1,
        "{told}"
    );
    // Each "event not confirmed" line was either written or counted as dropped.
    assert!(about("msg=\"event not confirmed\"") + dropped >= usize::try_from(EVENTS).unwrap(), "{dropped}");
    assert_eq!(about("msg=stopped"), 1, "what comes after is written: {told}");
}

#[test]
fn a_relay_exits_on_sigterm_although_nobody_reads_its_log() {
    let mut world = World::new();
    let queue = world.queue();
    let (_reader, stderr) = full();
    let urls = Urls::of(&world);
    // A relay that waited for its log until the end of this grace period would miss the deadline.
    let arguments = [&["run", "--grace", "5m"], &QUICK[..]].concat();
    let mut relay = Proc::spawn_onto(stderr, OUTBOXD, &arguments, &urls.and(&[]));
    world.insert(&queue, "{}");
    world.wait_for_published_by(&relay, 1);
    relay.signal("TERM");
    let ended = relay.wait(DEADLINE);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

#[test]
fn a_failing_command_exits_with_its_code_although_nobody_reads_stderr() {
    let world = World::new();
    let (_reader, stderr) = full();
    let file = temp_path();
    let nowhere = format!("amqp://127.0.0.1:{}", free_port());
    let arguments = ["once", "--amqp-url", &nowhere, "--metrics-file", file.to_str().unwrap()];
    let ended = Proc::spawn_onto(stderr, OUTBOXD, &arguments, &Urls::of(&world).and(&[])).wait(DEADLINE);
    assert_eq!(ended.code, Some(69), "{ended:?}");
    let left = std::fs::read_to_string(&file).unwrap();
    assert!(left.contains("\noutboxd_last_run_exit_code 69\n"), "{left}");
    for (arguments, code) in [(&["once", "--workers", "0", "--window", "0"][..], 78), (&["ones"], 64)] {
        let (_reader, stderr) = full();
        let ended = Proc::spawn_onto(stderr, OUTBOXD, arguments, &[]).wait(DEADLINE);
        assert_eq!(ended.code, Some(code), "{arguments:?}: {ended:?}");
    }
}
