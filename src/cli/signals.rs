//! Handles SIGTERM and SIGINT. The first signal asks the relay to stop. The process exits on a second signal, or when
//! `grace` has passed. No event is lost by that, because PostgreSQL releases the claimed rows.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level;

use super::exit::Exit;
use super::systemd::Manager;
use super::{logging, print};
use crate::relay::Stop;

/// After `grace` has passed, `once` gets this long to print its summary. The time is limited because printing can block
/// on a slow reader.
const SUMMARY_MAX: Duration = Duration::from_secs(3);

/// Signals within this time count as one, because `timeout` signals both its child and that child's process group.
const SAME_SIGNAL_MAX: Duration = Duration::from_millis(100);

/// Starts the thread that waits for signals. When `grace` has passed after the first signal, the thread sends on
/// `grace_over`, whose receiver then has `SUMMARY_MAX` to print a summary and exit. Without a receiver the process
/// exits at once.
///
/// Returns the [`Stop`] that the first signal requests. On failure, this prints the error and returns `None`.
pub(crate) fn listen(grace: Duration, manager: Manager, grace_over: Option<Sender<()>>) -> Option<Stop> {
    let report = |error: &io::Error| print::error(format_args!("listening for signals failed: {error}"));
    let mut signals = Signals::new([SIGTERM, SIGINT]).inspect_err(report).ok()?;
    let for_caller = Stop::new();
    let stop = for_caller.clone();
    let started = thread::Builder::new().name("outboxd-signals".into()).spawn(move || {
        let mut signals = signals.forever();
        let Some(signal) = signals.next() else { return };
        let first_at = Instant::now();
        let name = low_level::signal_name(signal).unwrap_or("a signal");
        log::info!(
            signal = name,
            grace:? = grace;
            "stopping: finishing or handing back the events in flight"
        );
        stop.request();
        manager.stopping();

        let timer = thread::Builder::new().name("outboxd-grace".into()).spawn(move || {
            thread::sleep(grace);
            match grace_over {
                Some(over) if over.send(()).is_ok() => thread::sleep(SUMMARY_MAX),
                _ => {
                    log::error!(
                        grace:? = grace;
                        "the relay did not stop within the grace period: exiting now. Events that were in \
                         flight will be sent again"
                    );
                }
            }
            logging::flush();
            low_level::exit(i32::from(Exit::Incomplete.code()));
        });
        if let Err(error) = timer {
            log::error!(
                error:%;
                "starting the timer for the grace period failed: \
                 send a second signal if the relay does not stop"
            );
        }

        if let Some(signal) = signals.find(|_| first_at.elapsed() > SAME_SIGNAL_MAX) {
            logging::flush();
            low_level::exit(128 + signal);
        }
    });
    started.inspect_err(report).ok()?;
    Some(for_caller)
}
