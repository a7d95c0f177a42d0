//! The image's alarm, `packaging/outboxd-alarm`, with real servers and a stand-in for the uptime service.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use tempfile::TempDir;

use crate::alerts::recipe::uptime_service;
use crate::harness::{Proc, Proxy, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, folder_for_programs};

const WELL: &str = "all is well; calling";
const NOT_CALLED: &str = "the uptime service was not called";

/// This stands in for `sleep`, so that the test decides when a minute is over.
const SLEEP: &str = r#"#!/bin/sh
[ "$1" = 60 ] || exit 1
folder=${0%/*}
: >"$folder/minute"
while [ -e "$folder/minute" ]; do /bin/sleep 0.05; done
"#;

/// The running script.
pub(super) struct Alarm {
    process: Proc,
    folder: TempDir,
}

impl Alarm {
    pub(super) fn start(arguments: &[&str], environment: &[(&str, &str)]) -> Alarm {
        let folder = folder_for_programs();
        // A shell writes the file. If this process did, a child of another test could inherit it while it is open for
        // writing, and running it would then fail.
        let sleep = folder.path().join("sleep");
        Proc::run("sh", &["-c", r#"printf %s "$1" >"$0""#, sleep.to_str().unwrap(), SLEEP], &[], DEADLINE);
        fs::set_permissions(sleep, fs::Permissions::from_mode(0o755)).unwrap();
        let binaries = Path::new(OUTBOXD).parent().unwrap().display();
        let path = format!("{}:{binaries}:{}", folder.path().display(), std::env::var("PATH").unwrap());
        let environment = [&[("PATH", path.as_str())], environment].concat();
        Alarm { process: Proc::spawn("packaging/outboxd-alarm", arguments, &environment), folder }
    }

    fn minute(&self) -> PathBuf {
        self.folder.path().join("minute")
    }

    fn end_minute(&self) {
        wait_until("a minute begins", DEADLINE, || fs::remove_file(self.minute()).ok());
    }

    /// Ends the minute, and waits until the next look has logged `words`. Returns what that look has logged.
    #[track_caller]
    fn next_look_logs(&self, words: &str) -> String {
        let (stdout, stderr) = self.process.output();
        self.end_minute();
        wait_until(words, DEADLINE, || {
            let now = self.process.output();
            let new = format!("{}{}", &now.0[stdout.len()..], &now.1[stderr.len()..]);
            // The two outputs are read by two threads, so the reason may come after the script's own line.
            let is_whole = new.contains(words) && new.contains("outboxd-alarm: ");
            is_whole.then_some(new)
        })
    }
}

#[test]
fn the_alarm_calls_only_while_all_is_well_logs_why_not_and_goes_on_after_each_problem() {
    let mut world = World::new();
    let (broker, database) = (world.proxy_broker(), world.proxy_database());
    let (url, calls) = uptime_service();
    let (service, url) = Proxy::in_front_of(&format!("{url}/ping/secret-id"));
    let mut alarm = Alarm::start(&[], &[&world.env()[..], &[("UPTIME_URL", &url)]].concat());
    alarm.process.wait_for_line(WELL, DEADLINE);
    assert_eq!(Vec::from_iter(calls.try_iter()), ["GET /ping/secret-id HTTP/1.1"]);
    let is_silent_with = |reason: &str| {
        let log = alarm.next_look_logs(reason);
        assert_eq!(calls.try_iter().count(), 0, "{log}");
        log
    };
    let calls_again = || {
        alarm.next_look_logs(WELL);
        assert_eq!(calls.try_iter().count(), 1);
    };

    world.insert_with("order.paid", "{}", "status", "'DEAD'");
    assert!(is_silent_with("1 dead event").contains(NOT_CALLED));
    is_silent_with("1 dead event");
    world.sql("update event_outbox set status = 'SKIPPED'");
    calls_again();

    world.insert(&world.queue(), "{}");
    is_silent_with("is a relay running?");
    world.once(&[], 0);
    calls_again();

    for (proxy, reason) in [(&database, "database"), (&broker, "broker"), (&service, "uptime service failed")]
    {
        proxy.refuse(true);
        is_silent_with(reason);
        proxy.refuse(false);
        calls_again();
    }

    // While all stays well, the alarm calls and logs nothing.
    let log = alarm.process.output();
    for _ in 0..2 {
        alarm.end_minute();
        calls.recv_timeout(DEADLINE).unwrap();
    }
    alarm.process.signal("TERM");
    let output = alarm.process.wait(DEADLINE);
    assert!(!output.stderr.contains("secret-id"), "{output:?}");
    assert_eq!((output.code, (output.stdout, output.stderr)), (Some(0), log));
}

#[test]
fn the_alarm_ends_at_sigterm_while_a_server_does_not_answer() {
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://app@{}/app", database.local_addr().unwrap());
    let environment = [
        ("DATABASE_URL", url.as_str()),
        ("AMQP_URL", "amqp://127.0.0.1:1"),
        ("UPTIME_URL", "http://127.0.0.1:1"),
    ];
    let mut alarm = Alarm::start(&["--open-timeout", "5m"], &environment);
    database.set_nonblocking(true).unwrap();
    let _unanswered = wait_until("the alarm connects", DEADLINE, || database.accept().ok());
    alarm.process.signal("TERM");
    // This also waits for the end of the output, which a child that lives on would keep open.
    assert_eq!(alarm.process.wait(DEADLINE).code, Some(0));
}

#[test]
fn the_alarm_fails_without_a_usable_url_and_never_shows_it() {
    for (variable, value, words) in [
        ("UPTIME_URL", "", "set UPTIME_URL or UPTIME_URL_FILE"),
        ("UPTIME_URL_FILE", "/dev/null", "set UPTIME_URL or UPTIME_URL_FILE"),
        ("UPTIME_URL", "\"http://127.0.0.1:1/secret-id\"", "without quotes"),
        ("UPTIME_URL_FILE", "http://127.0.0.1:1/secret-id", "expected the path of a file"),
    ] {
        let alarm = Alarm::start(&[], &[(variable, value)]);
        let output = alarm.process.wait(DEADLINE);
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(output.stderr.contains(words) && !output.stderr.contains("secret-id"), "{output:?}");
    }
}

#[test]
fn the_alarm_warns_of_its_configuration_at_the_start_and_reads_a_changed_secret() {
    let (world, (url, calls), file) = (World::new(), uptime_service(), crate::world::temp_path());
    fs::write(&file, format!("{url}/old\r\n")).unwrap();
    let variables = [("UPTIME_URL_FILE", file.to_str().unwrap()), ("PGTZ", "UTC")];
    let mut alarm = Alarm::start(&[], &[&world.env()[..], &variables].concat());
    alarm.process.wait_for_line("PGTZ is set, and outboxd ignores it", DEADLINE);
    assert_eq!(calls.recv_timeout(DEADLINE).unwrap(), "GET /old HTTP/1.1");
    fs::write(&file, format!("{url}/new\n")).unwrap();
    alarm.end_minute();
    assert_eq!(calls.recv_timeout(DEADLINE).unwrap(), "GET /new HTTP/1.1");
}

#[test]
fn the_alarm_follows_a_redirect_of_the_uptime_service() {
    let (world, (url, calls)) = (World::new(), uptime_service());
    let redirecting = TcpListener::bind("127.0.0.1:0").unwrap();
    let first_url = format!("http://{}/ping", redirecting.local_addr().unwrap());
    thread::spawn(move || {
        let (stream, _) = redirecting.accept().unwrap();
        BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .for_each(drop);
        write!(&stream, "HTTP/1.1 301 Moved\r\nLocation: {url}/moved\r\nContent-Length: 0\r\n\r\n").unwrap();
    });
    let _alarm = Alarm::start(&[], &[&world.env()[..], &[("UPTIME_URL", &first_url)]].concat());
    assert_eq!(calls.recv_timeout(DEADLINE).unwrap(), "GET /moved HTTP/1.1");
}
