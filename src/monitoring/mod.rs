//! Monitoring of the relay: Prometheus metrics over HTTP or in a file, health checks, and a status page.
//!
//! The numbers come from the relay's observer callback and from a separate database session. Monitoring can delay the
//! relay only briefly, while another thread holds the lock on the numbers.

mod failures;
pub(crate) mod file;
mod gather;
mod health;
mod histogram;
mod history;
mod numbers;
mod page;
mod process;
mod request;
mod serve;
mod text;

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::config::Settings;
use crate::relay::{Happening, Relay};
use crate::text::one_line;
use numbers::Numbers;
use page::Deployment;
use request::Reply;

pub(crate) use gather::Figures;
pub(crate) use health::silence_max;
pub(crate) use text::LastRun;

/// The monitoring numbers behind a mutex, shared by the relay, the HTTP server and the thread that reads the table.
#[derive(Debug, Clone)]
struct SharedNumbers(Arc<Mutex<Numbers>>);

impl SharedNumbers {
    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of the numbers. Readers work on a copy, so that they hold the lock only briefly.
    fn copy(&self) -> Numbers {
        self.lock().clone()
    }
}

/// Starts the HTTP server and the thread that reads the backlog, and returns the relay with an observer that updates
/// the numbers. Does nothing unless `metrics_addr` or `metrics_file` is set.
///
/// # Errors
/// Fails if the address cannot be bound or a thread cannot be started. Only the latter has the kind `Other`.
pub(crate) fn start(config: &Settings, relay: Relay) -> io::Result<Relay> {
    if config.metrics_addr.is_none() && config.metrics_file.is_none() {
        return Ok(relay);
    }
    let shared = SharedNumbers(Arc::new(Mutex::new(Numbers { interval: config.interval, ..Numbers::new() })));
    let no_thread = |error| io::Error::other(format!("starting a thread failed: {error}"));
    if let Some(addr) = config.metrics_addr {
        let listener = listen(addr)?;
        let (shared, deployment) = (shared.clone(), Deployment::of(config));
        serve::start(listener, move |path| reply(path, &deployment, &shared.copy())).map_err(no_thread)?;
    }
    let (count_again, changes) = crossbeam_channel::bounded(1);
    gather::start(&shared, config, changes).map_err(no_thread)?;
    Ok(relay.observed_by(move |happening| {
        let mut numbers = shared.lock();
        numbers.record(happening);
        // Ask for a recount of the table only after a commit, because the monitoring session cannot see a change
        // earlier. If the channel is full, a recount has already been requested.
        if matches!(happening, Happening::Settled { .. }) && numbers.recounts_left > 0 {
            numbers.recounts_left -= 1;
            let _ = count_again.try_send(());
        }
    }))
}

fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = serve::bind(addr).and_then(|it| it.local_addr().map(|addr| (it, addr)));
    let (listener, bound) = listener.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => ": another program, or another relay, already listens there",
            ErrorKind::AddrNotAvailable => ": this machine does not have that address",
            ErrorKind::PermissionDenied => ": use a port above 1023",
            _ => "",
        };
        io::Error::new(error.kind(), format!("listening on metrics_addr {addr} failed: {error}{hint}"))
    })?;
    log::info!("metrics, health and the status page are at http://{bound}/");
    if !bound.ip().is_loopback() {
        log::warn!(
            "metrics_addr {bound} is open to others: anyone who can connect to it can read the metrics and the status page"
        );
    }
    Ok(listener)
}

/// Writes the metrics file of `once`.
pub(crate) fn write_last_run(path: &Path, run: &LastRun) -> Result<(), String> {
    let last_success = match run.succeeded {
        true => Some(text::unix(run.ended)),
        false => file::last_value(path, "outboxd_last_success_timestamp_seconds"),
    };
    file::write(path, &text::of_once(run, last_success))
}

fn reply(path: &str, deployment: &Deployment, numbers: &Numbers) -> Reply {
    let verdict = |problem: Option<String>| match problem {
        None => Reply::plain(200, "ok"),
        Some(problem) => Reply::plain(503, one_line(&problem)),
    };
    match path {
        "/" => Reply {
            status: 200,
            content_type: "text/html; charset=utf-8",
            body: page::html(deployment, numbers),
        },
        "/metrics" => Reply {
            status: 200,
            content_type: text::CONTENT_TYPE,
            body: text::of_run(numbers, &process::read(numbers.started)),
        },
        "/healthz" => verdict(health::illness(numbers, deployment.silence_max, Instant::now())),
        "/readyz" => verdict(health::unreadiness(numbers, &deployment.table)),
        _ => Reply::plain(404, "not found; the paths are /, /metrics, /healthz and /readyz"),
    }
}
