//! The progress line of a command, which appears only on a terminal.

use std::time::{Duration, Instant};

use crate::harness::{Direction, Proc, unique, wait_until};
use crate::world::{DEADLINE, World, start_shell};

/// Runs a command with standard error on a terminal. Returns what it wrote there, and how long it took.
fn on_a_terminal(
    world: &World,
    arguments: &str,
    code: i32,
    meanwhile: impl FnOnce(&Proc),
) -> (String, Duration) {
    let command = format!("outboxd {arguments} >/dev/null");
    let environment = world.env();
    let began = Instant::now();
    let terminal = start_shell("script", &["-qec", &command, "/dev/null"], &environment);
    meanwhile(&terminal);
    let output = terminal.wait(DEADLINE);
    assert_eq!(output.code, Some(code), "{output:?}");
    // Line wrapping is turned off for each progress line, and turned on again after it.
    let (no_wrap, wrap) = ("\x1b[?7l\r", "\x1b[?7h");
    for drawn in output.stdout.split(no_wrap).skip(1) {
        assert!(drawn.split(['\r', '\n']).next().unwrap().ends_with(wrap), "{output:?}");
    }
    assert!(output.stdout.contains(no_wrap), "{output:?}");
    (output.stdout.replace(no_wrap, "\r").replace(wrap, ""), began.elapsed())
}

/// Returns the progress lines that begin with `what`, in the order in which they were drawn.
fn drawn(told: &str, what: &str) -> Vec<String> {
    told.split(['\r', '\n']).filter(|it| it.starts_with(what)).map(|it| it.trim_end().to_owned()).collect()
}

/// Makes every statement that changes rows take longer than the pause between two redraws.
fn slow_down(world: &mut World, of: &str) {
    let sql = format!(
        "create function slowly() returns trigger language plpgsql as 'begin perform pg_sleep(0.3); return null; end';
         create trigger slowly after {of} on event_outbox execute function slowly()"
    );
    world.sql(&sql);
}

/// Waits until the terminal has shown this text.
fn wait_for_drawing(terminal: &Proc, text: &str) {
    wait_until(&format!("{text:?} is drawn"), DEADLINE, || terminal.output().0.contains(text).then_some(()));
}

#[test]
fn once_shows_a_progress_line_on_a_terminal_and_erases_it_at_the_end() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 30);
    world.insert(&unique("nobody"), "{}");
    world.insert_many(&queue, 30);
    slow_down(&mut world, "update");
    // The broker is silent until the total is drawn: an event that is settled during the count may be counted twice.
    let proxy = world.proxy_broker();
    proxy.stall(Direction::ToClient);
    let (told, took) = on_a_terminal(&world, "once --batch-rows 5 --open-timeout 1m", 75, |terminal| {
        wait_for_drawing(terminal, " of about 61, ");
        proxy.heal();
    });
    let lines = drawn(&told, "relayed ");
    assert!(lines.len() > 2, "{told:?}");
    assert!(lines.len() as f64 <= took.as_secs_f64() * 4.0 + 1.0, "{} in {took:?}: {told:?}", lines.len());
    let full = lines.iter().find(|it| it.ends_with(" left")).unwrap_or_else(|| panic!("{told:?}"));
    assert!(full.contains(" of about 61, ") && full.contains("/s, "), "{full}");
    // Each log line starts in the first column, and the progress line is finally overwritten with blanks.
    let logged: Vec<&str> = told.split("\r\n").filter(|it| it.contains("level=")).collect();
    assert!(!logged.is_empty(), "{told:?}");
    for line in logged {
        assert!(line.rsplit('\r').next().unwrap().starts_with("time="), "{told:?}");
    }
    assert!(told.ends_with(" \r"), "{told:?}");
}

#[test]
fn retry_and_purge_show_a_progress_line_on_a_terminal() {
    let mut world = World::new();
    world.insert_many("x", 1_100);
    world.sql("update event_outbox set status = 'DEAD'");
    // The second batch waits while the test holds the lock. It polls, because a command has a short lock_timeout.
    let sql = "create function gate() returns trigger language plpgsql as $$ begin
            while not pg_try_advisory_xact_lock(1) loop perform pg_sleep(0.02); end loop; return null; end $$;
        create trigger gate after update or delete on event_outbox for each row when (old.id = 1100)
            execute function gate()";
    world.sql(sql);
    let mut gate = world.database.connect();
    for (command, what) in
        [("retry --status dead", "retried"), ("purge --older-than 1s --status dead", "purged")]
    {
        gate.batch_execute("select pg_advisory_lock(1)").unwrap();
        let (told, _) = on_a_terminal(&world, command, 0, |terminal| {
            wait_for_drawing(terminal, &format!("{what} 1000 of "));
            gate.batch_execute("select pg_advisory_unlock(1)").unwrap();
        });
        let lines = drawn(&told, what);
        assert!(lines.iter().any(|it| it.starts_with(&format!("{what} 1000 of 1100, "))), "{told:?}");
        assert!(lines.iter().any(|it| it.ends_with(" left")), "{told:?}");
        assert!(told.ends_with('\r') && drawn(&told, "outboxd").is_empty(), "{told:?}");
        world.sql("update event_outbox set status = 'DEAD', available_at = null");
    }
    assert_eq!(world.count("DEAD"), 0);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn no_progress_line_is_printed_without_a_terminal() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 10);
        slow_down(&mut world, "update or delete");
        let output = world.once(&[], 0);
        assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("claimed 10: published 10\n", ""));
        let output = world.outboxd(&["purge", "--older-than", "0s"]);
        assert_eq!((output.stdout.lines().next(), output.stderr.as_str()), (Some("purged 10 events"), ""));
    }
}
