//! The public handle on monitoring. It connects a relay to the numbers, and owns the threads that gather and serve
//! them.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Instant;

use super::numbers::Numbers;
use super::page::{self, Deployment};
use super::request::Reply;
use super::serve::{self, HttpServer};
use super::{SharedNumbers, gather, health, process, text};
use crate::diagnosis::ServerState;
use crate::error::{Error, Kind, Result};
use crate::relay::{Relay, Stop};
use crate::text::one_line;

const HAS_ENDED: &str = "the relay has ended";

/// Gives an embedded relay the metrics, health checks and status page of `outboxd run`, so that the packaged alerts and
/// dashboard work for it. Answer with them from your own HTTP server, or let the monitor [serve](Self::serve) them.
///
/// ```no_run
/// use outboxd::{Monitor, Relay, Settings};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let settings = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost").build()?;
/// let mut relay = Relay::with(settings);
/// let monitor = Monitor::start(&mut relay)?;
/// let relay = relay.spawn()?;
///
/// let body = monitor.metrics(); // for your own server
/// monitor.serve("127.0.0.1:9790".parse()?)?; // or on a port of its own
/// # Ok(())
/// # }
/// ```
///
/// A monitor has one thread and one database session, with which it reads the backlog about twice a minute. No method
/// waits for the database. The monitor is cheap to clone. Its threads end, and its port closes, when the relay has
/// ended and the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Monitor {
    view: Arc<View>,
    threads: Arc<Threads>,
}

/// All that is needed to answer a request.
#[derive(Debug)]
struct View {
    numbers: SharedNumbers,
    deployment: Deployment,
    /// Only the relay owns the observer, so this reference shows whether the relay still exists.
    observer: Weak<Observer>,
}

/// The monitor's threads end when this is dropped.
#[derive(Debug)]
struct Threads {
    gathering: Stop,
    servers: Mutex<Vec<HttpServer>>,
}

/// Records the relay's happenings in the numbers.
struct Observer {
    numbers: SharedNumbers,
    /// The threads keep running for the relay, even if the application does not keep the monitor.
    _threads: Arc<Threads>,
}

impl Monitor {
    /// The media type of [`Monitor::metrics`], which Prometheus expects in the header `Content-Type`.
    pub const METRICS_CONTENT_TYPE: &'static str = text::CONTENT_TYPE;

    /// Starts monitoring a relay that you will then [spawn](Relay::spawn) or [run](Relay::run). The monitor writes
    /// `metrics_file` if that is set. It opens no port, whatever `metrics_addr` says.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
    pub fn start(relay: &mut Relay) -> Result<Self> {
        let outbox = relay.outbox().beside();
        let settings = relay.settings();
        let has_sources = !settings.sources.is_empty();
        let numbers = Numbers { interval: settings.interval, has_sources, ..Numbers::new() };
        let numbers = SharedNumbers(Arc::new(Mutex::new(numbers)));
        let threads = Arc::new(Threads { gathering: Stop::new(), servers: Mutex::default() });
        gather::start(&numbers, outbox, threads.gathering.clone()).map_err(no_thread)?;

        let observer = Arc::new(Observer { numbers: numbers.clone(), _threads: Arc::clone(&threads) });
        let view =
            View { numbers, deployment: Deployment::of(settings), observer: Arc::downgrade(&observer) };
        relay.add_observer(move |happening| observer.numbers.lock().record(happening));
        Ok(Self { view: Arc::new(view), threads })
    }

    /// Returns the metrics in the text format of Prometheus, as `/metrics` does.
    ///
    /// The text includes the usual `process_*` metrics. If you append it to metrics that have those too, remove those
    /// lines. Each monitor needs its own endpoint, because two relays have the same series, of which Prometheus keeps
    /// one.
    pub fn metrics(&self) -> String {
        self.view.metrics()
    }

    /// Checks that the relay is alive, as `/healthz` does. An outage of a server does not fail this check, because a
    /// restart would not help.
    ///
    /// # Errors
    /// The relay is stuck or has ended. The text says which. After [`Relay::run`] has returned, the relay counts as
    /// ended only once it is closed or dropped.
    pub fn health(&self) -> Result<(), String> {
        self.view.health()
    }

    /// Checks that the relay can publish, as `/readyz` does. Your application can append events even while it cannot,
    /// so do not turn requests away for this.
    ///
    /// # Errors
    /// The text gives the reason, such as an outage, a missing exchange, or that the first poll has not ended.
    pub fn readiness(&self) -> Result<(), String> {
        self.view.readiness()
    }

    /// Serves `/metrics`, `/healthz`, `/readyz` and the status page on a further thread, without a password. Returns
    /// the address that was bound, which has a free port if you gave port 0.
    ///
    /// # Errors
    /// Fails if the address cannot be bound, or the operating system cannot start a thread.
    pub fn serve(&self, addr: SocketAddr) -> Result<SocketAddr> {
        let failed = |error: io::Error| Error::new(Kind::Configuration, error.to_string());
        let listener = listen(addr, "the address").map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        self.serve_on(listener)?;
        Ok(bound)
    }

    pub(crate) fn serve_on(&self, listener: TcpListener) -> Result<()> {
        let view = Arc::clone(&self.view);
        let server = serve::start(listener, move |path| view.reply(path)).map_err(no_thread)?;
        self.threads.servers.lock().unwrap_or_else(PoisonError::into_inner).push(server);
        Ok(())
    }
}

impl View {
    fn metrics(&self) -> String {
        let numbers = self.numbers.copy();
        text::of_run(&numbers, &process::read(numbers.started))
    }

    fn health(&self) -> Result<(), String> {
        self.verdict(health::illness(&self.numbers.copy(), self.deployment.silence_max, Instant::now()))
    }

    fn readiness(&self) -> Result<(), String> {
        self.verdict(health::unreadiness(&self.numbers.copy(), &self.deployment.table))
    }

    fn verdict(&self, problem: Option<String>) -> Result<(), String> {
        if self.observer.strong_count() == 0 {
            return Err(HAS_ENDED.into());
        }
        match problem {
            Some(problem) => Err(one_line(&problem)),
            None => Ok(()),
        }
    }

    fn reply(&self, path: &str) -> Reply {
        let checked = |result: Result<(), String>| match result {
            Ok(()) => Reply::plain(200, "ok"),
            Err(problem) => Reply::plain(503, problem),
        };
        match path {
            "/" => Reply {
                status: 200,
                content_type: "text/html; charset=utf-8",
                body: page::html(&self.deployment, &self.numbers.copy()),
            },
            "/metrics" => Reply { status: 200, content_type: text::CONTENT_TYPE, body: self.metrics() },
            "/healthz" => checked(self.health()),
            "/readyz" => checked(self.readiness()),
            _ => Reply::plain(404, "not found; the paths are /, /metrics, /healthz and /readyz"),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.gathering.request();
    }
}

/// The application may outlive its relay, and neither the page nor `outboxd_up` may then say that all is well.
impl Drop for Observer {
    fn drop(&mut self) {
        let mut numbers = self.numbers.lock();
        numbers.database.state = ServerState::Unusable(HAS_ENDED.into());
        numbers.broker.state = ServerState::Unusable(HAS_ENDED.into());
    }
}

fn no_thread(error: io::Error) -> Error {
    Error::new(Kind::Internal, format!("starting a thread failed: {error}"))
}

/// Binds the address, and logs where the monitor can be reached. `name` stands before the address in messages.
pub(crate) fn listen(addr: SocketAddr, name: &str) -> io::Result<TcpListener> {
    let failed = |error: io::Error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => ": another program, or another relay, already listens there",
            ErrorKind::AddrNotAvailable => ": this machine does not have that address",
            ErrorKind::PermissionDenied => ": use a port above 1023",
            _ => "",
        };
        io::Error::new(error.kind(), format!("listening on {name} {addr} failed: {error}{hint}"))
    };
    let listener = serve::bind(addr).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;

    log::info!("metrics, health and the status page are at http://{bound}/");
    if !bound.ip().is_loopback() {
        log::warn!(
            "{name} {bound} is open to others: anyone who can connect to it can read the metrics and the \
             status page"
        );
    }
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_unreadiness_is_escaped_so_that_it_stays_one_line() {
        let numbers = Numbers { trouble: Some("a\nb".into()), ..Numbers::new() };
        let numbers = SharedNumbers(Arc::new(Mutex::new(numbers)));
        let observer = Arc::new(Observer {
            numbers: numbers.clone(),
            _threads: Arc::new(Threads { gathering: Stop::new(), servers: Mutex::default() }),
        });
        let settings =
            crate::Settings::builder("postgres://127.0.0.1/app", "amqp://127.0.0.1").build().unwrap();
        let view =
            View { numbers, deployment: Deployment::of(&settings), observer: Arc::downgrade(&observer) };
        assert_eq!(view.readiness(), Err(r"the last poll failed: a\nb".into()));
    }
}
