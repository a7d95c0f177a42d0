//! The recipe of `docs/deploy.md` for a site without Prometheus, as it is printed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use tempfile::TempPath;

use super::write;
use crate::harness::manual;
use crate::world::{World, run_in_shell, temp_path};

const DEPLOY: &str = include_str!("../../../docs/deploy.md");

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

/// Returns the command of a printed cron line, for the binary under test and the uptime service at `url`. The command logs
/// to the socket at `log`, and not to the system's log.
pub fn job_of(crontab: &str, url: &str, log: &Path) -> String {
    let (_schedule, job) = crontab.split_once(" root ").unwrap();
    let job = job.replace("/usr/bin/outboxd", "outboxd").replace("https://uptime.example", url);
    job.replace("| logger", &format!("| logger --socket {}", log.display()))
}

/// Returns a stand-in for the system's log, and its path.
pub fn system_log() -> (UnixDatagram, TempPath) {
    let path = temp_path();
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_nonblocking(true).unwrap();
    (socket, path)
}

/// Returns the lines that have been logged since the last call.
fn logged(log: &UnixDatagram) -> String {
    let (mut lines, mut line) = (String::new(), [0; 2048]);
    while let Ok(length) = log.recv(&mut line) {
        lines += &String::from_utf8_lossy(&line[..length]);
    }
    lines
}

#[test]
fn the_cron_line_calls_the_uptime_service_only_while_all_is_well_and_otherwise_logs_why() {
    let crontab = manual::blocks_under(DEPLOY, "9. Set up the alert")[0];
    let ((url, calls), (log, log_path)) = (uptime_service(), system_log());
    let mut world = World::new();
    let job = job_of(crontab, &url, &log_path).replace("/etc/outboxd/outboxd.toml", world.config_path());
    // Cron mails what a job prints.
    let mail = |world: &World, line: &str| {
        let output = run_in_shell(line, &[&world.env()[..], &[("no_proxy", "127.0.0.1")]].concat());
        output.stdout + &output.stderr
    };
    assert_eq!([mail(&world, "outboxd alerts"), mail(&world, &job), logged(&log)], ["", "", ""]);
    assert_eq!(Vec::from_iter(calls.try_iter()), ["GET /ping/ID HTTP/1.1"]);

    let rehearsal = temp_path();
    let (_, step) = DEPLOY.split_once("Make it fail once").unwrap();
    std::fs::write(&rehearsal, step.split('`').nth(1).unwrap()).unwrap();
    let failing_once = job.replace(world.config_path(), rehearsal.to_str().unwrap());
    let without_curl = job.replace("curl", "no-such-curl");
    for (line, reason) in [(&failing_once, "is missing"), (&without_curl, "no-such-curl")] {
        assert!(mail(&world, line).contains(reason) && logged(&log).contains(reason), "{line}");
    }
    write(&mut world, 1, "status", "'DEAD'");
    assert!(mail(&world, &job).contains("1 dead event"));
    assert!(logged(&log).contains("outboxd-alerts: 1 dead event"));
    assert_eq!(calls.try_iter().count(), 0);
}
