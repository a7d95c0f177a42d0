//! Sends systemd the notifications of `sd_notify(3)`: readiness, watchdog keep-alives, status text and shutdown.
//! Nothing is sent unless `NOTIFY_SOCKET` is set.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use super::print;
use crate::error::Error;
use crate::event::Tally;
use crate::relay::Happening;

/// The event counts in the status text are updated at most this often.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// Sending `READY=1` may block for this long. All later notifications are sent without blocking.
const READY_MAX: Duration = Duration::from_secs(5);

/// The status text is cut to this many characters, because it may contain a long error.
const STATUS_MAX: usize = 300;

/// The notification socket and watchdog timeout that systemd passes in environment variables.
#[derive(Debug, Clone, Default)]
pub(crate) struct Manager {
    socket: Option<SocketAddr>,
    /// The watchdog timeout. systemd kills the relay if it sends no keep-alive for this long.
    watchdog: Option<Duration>,
}

impl Manager {
    /// Reads systemd's variables from the environment. The watchdog is ignored if `WATCHDOG_PID` names a process other
    /// than `pid`.
    pub(crate) fn of(environment: &[(OsString, OsString)], pid: u32) -> Self {
        let text =
            |name: &str| environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_os_str());
        let number = |name: &str| text(name)?.to_str()?.parse::<u64>().ok();

        let mut socket = None;
        if let Some(name) = text("NOTIFY_SOCKET").filter(|name| !name.is_empty()) {
            match address(name) {
                Ok(address) => socket = Some(address),
                Err(error) => log::warn!("NOTIFY_SOCKET is not a valid socket address: {error}"),
            }
        }

        let is_ours = text("WATCHDOG_PID").is_none() || number("WATCHDOG_PID") == Some(u64::from(pid));
        let micros = if is_ours { number("WATCHDOG_USEC").filter(|micros| *micros > 0) } else { None };
        Self { socket, watchdog: micros.map(Duration::from_micros) }
    }

    /// Sends `READY=1`, and returns the observer that keeps systemd informed. Returns `None` if systemd is absent or
    /// cannot be reached.
    ///
    /// `silence_max` is the longest time that a healthy relay may go without a sign of life. A shorter watchdog timeout
    /// is raised to that time.
    pub(crate) fn ready(&self, silence_max: Duration) -> Option<Notifier> {
        let socket = self.connect()?;
        let mut text = String::from("READY=1\nSTATUS=started");
        if self.watchdog.is_some_and(|limit| limit < silence_max) {
            text += &format!("\nWATCHDOG_USEC={}", silence_max.as_micros());
        }
        let told = socket.set_write_timeout(Some(READY_MAX)).and_then(|()| socket.send(text.as_bytes()));
        if let Err(error) = told.and_then(|_| socket.set_nonblocking(true)) {
            log::warn!("notifying systemd that the relay is ready failed: {error}");
            return None;
        }
        let every = self.watchdog.map(|limit| limit / 2);
        Some(Notifier::new(socket, every))
    }

    /// Tells systemd that the relay is shutting down.
    pub(crate) fn stopping(&self) {
        if let Some(socket) = self.connect() {
            let told = socket.set_nonblocking(true);
            let _ = told.and_then(|()| socket.send(b"STOPPING=1\nSTATUS=stopping"));
        }
    }

    fn connect(&self) -> Option<UnixDatagram> {
        let address = self.socket.as_ref()?;
        let socket = UnixDatagram::unbound().and_then(|socket| socket.connect_addr(address).map(|()| socket));
        socket.inspect_err(|error| log::warn!("NOTIFY_SOCKET cannot be reached: {error}")).ok()
    }
}

/// Parses `NOTIFY_SOCKET`, which is an absolute path, or `@` followed by a name in Linux's abstract namespace.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', rest @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(rest),
        [b'/', ..] => SocketAddr::from_pathname(name),
        _ => Err(io::Error::from(io::ErrorKind::Unsupported)),
    }
}

/// Sends status updates and watchdog keep-alives to systemd. It runs on the relay's own thread, so that the keep-alives
/// stop if the relay is stuck.
#[derive(Debug)]
pub(crate) struct Notifier {
    socket: UnixDatagram,
    /// The interval between watchdog keep-alives, or `None` if there is no watchdog.
    every: Option<Duration>,
    alive: Instant,
    published: u64,
    /// The status text that was last sent, and the time at which it was sent.
    status: String,
    status_at: Instant,
}

impl Notifier {
    fn new(socket: UnixDatagram, every: Option<Duration>) -> Self {
        let now = Instant::now();
        Self { socket, every, alive: now, published: 0, status: String::new(), status_at: now }
    }

    /// Updates the status text, and sends a watchdog keep-alive if one is due.
    pub(crate) fn observe(&mut self, happening: Happening<'_>) {
        match happening {
            Happening::TroubleBegan(error) => self.trouble(error),
            Happening::Ticked { tally, trouble, .. } => {
                self.published += tally.published;
                match trouble {
                    Some(error) => self.trouble(error),
                    None => self.ticked(tally),
                }
            }
            _ => {}
        }

        let is_due = self.every.is_some_and(|every| self.alive.elapsed() >= every);
        if is_due && self.send("WATCHDOG=1") {
            self.alive = Instant::now();
        }
    }

    fn trouble(&mut self, error: &Error) {
        self.tell(format!("outage: {error}"));
    }

    fn ticked(&mut self, tally: &Tally) {
        if self.status_at.elapsed() >= STATUS_EVERY {
            self.tell(format!("{} published since the start; last poll: {tally}", self.published));
        }
    }

    fn tell(&mut self, status: String) {
        if status != self.status {
            let text: String = print::one_line(&status).chars().take(STATUS_MAX).collect();
            self.send(&format!("STATUS={text}"));
            self.status = status;
            self.status_at = Instant::now();
        }
    }

    /// Sends a notification without blocking, and returns whether it was sent.
    fn send(&self, text: &str) -> bool {
        self.socket.send(text.as_bytes()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(variables: &[(&str, &str)]) -> Manager {
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))).collect();
        Manager::of(&variables, 7)
    }

    #[test]
    fn the_watchdog_is_used_only_if_its_timeout_is_valid_and_meant_for_this_process() {
        for (variables, seconds) in [
            (&[][..], None),
            (&[("WATCHDOG_USEC", "2000000")], Some(2)),
            (&[("WATCHDOG_USEC", "2000000"), ("WATCHDOG_PID", "7")], Some(2)),
            (&[("WATCHDOG_USEC", "2000000"), ("WATCHDOG_PID", "8")], None),
            (&[("WATCHDOG_USEC", "0")], None),
            (&[("WATCHDOG_USEC", "2s")], None),
        ] {
            assert_eq!(manager(variables).watchdog, seconds.map(Duration::from_secs), "{variables:?}");
        }
    }

    #[test]
    fn notify_socket_must_be_an_absolute_path_or_an_abstract_name() {
        let of = |name| manager(&[("NOTIFY_SOCKET", name)]).socket;
        assert_eq!(of("/run/x").unwrap().as_pathname(), Some(std::path::Path::new("/run/x")));
        assert!(of("@outboxd").is_some_and(|it| it.as_pathname().is_none()));
        for name in ["", "x", "vsock:1:2"] {
            assert!(of(name).is_none(), "{name}");
        }
        assert!(manager(&[]).ready(Duration::ZERO).is_none());
    }
}
