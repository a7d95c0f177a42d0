//! The recipes of `docs/monitoring.md` for a site without Prometheus, as they are printed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use super::write;
use crate::harness::manual;
use crate::world::{World, run_in_shell};

const PAGE: &str = include_str!("../../../docs/monitoring.md");

/// Starts a stand-in for an uptime service. Returns its URL, and a channel that gets the first line of each request.
pub fn uptime_service() -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (calls, received) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            calls.send(request[0].clone()).unwrap();
            (&stream).write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK").unwrap();
        }
    });
    (url, received)
}

/// Returns the command of a printed cron line, for the binary under test and the uptime service at `url`.
pub fn job_of(crontab: &str, url: &str) -> String {
    let (_schedule, job) = crontab.split_once(" root ").unwrap();
    job.replace("/usr/bin/outboxd", "outboxd").replace("https://uptime.example", url)
}

#[test]
fn the_cron_line_calls_the_uptime_service_only_while_all_is_well() {
    let [command, crontab] = manual::blocks_under(PAGE, "Without Prometheus")[..] else {
        panic!("two blocks")
    };
    let (url, calls) = uptime_service();
    let job = job_of(crontab, &url);
    let run = |world: &World, line: &str| {
        let output = run_in_shell(line, &[&world.env()[..], &[("no_proxy", "127.0.0.1")]].concat());
        (output.code, output.stdout + &output.stderr)
    };

    let mut world = World::new();
    assert_eq!(run(&world, command), (Some(0), String::new()));
    assert_eq!(run(&world, &job), (Some(0), String::new()), "cron mails all output");
    assert_eq!(Vec::from_iter(calls.try_iter()), ["GET /ping/ID HTTP/1.1"]);

    write(&mut world, 1, "status", "'DEAD'");
    for line in [command, &job] {
        let (code, printed) = run(&world, line);
        assert!(code == Some(75) && printed.starts_with("1 dead event"), "{code:?}: {printed}");
    }
    assert_eq!(calls.try_iter().count(), 0);
}
