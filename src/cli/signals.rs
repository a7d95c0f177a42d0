//! SIGTERM and SIGINT. The first signal asks the relay to stop. A second one, or the end of `grace`, ends the process.
//! That loses nothing: the database releases the claimed rows.

use std::io;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level;

use super::exit::Exit;
use super::logging;
use super::systemd::Manager;
use crate::relay::Stop;

/// The time after `grace` for printing a summary. Printing can block on a reader.
const SUMMARY_MAX: Duration = Duration::from_secs(3);

/// Starts listening. When `grace` has passed, the receiver of `grace_over` gets a moment to print a summary and exit.
/// Without a receiver the process ends at once.
///
/// # Errors
/// The system refuses a signal handler or a thread.
pub(crate) fn listen(
    stop: Stop,
    grace: Duration,
    manager: Manager,
    grace_over: Option<Sender<()>>,
) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    thread::Builder::new().name("outboxd-signals".into()).spawn(move || {
        let mut signals = signals.forever();
        let Some(signal) = signals.next() else { return };
        let name = low_level::signal_name(signal).unwrap_or("a signal");
        log::info!(signal = name, grace:? = grace; "stopping: finishing or handing back the events in flight");
        stop.request();
        manager.stopping();
        let timer = thread::Builder::new().name("outboxd-grace".into()).spawn(move || {
            thread::sleep(grace);
            match grace_over {
                Some(over) if over.send(()).is_ok() => thread::sleep(SUMMARY_MAX),
                _ => {
                    log::error!(grace:? = grace; "still not done after the grace period: exiting now. Events that were in flight will be sent again");
                }
            }
            logging::flush();
            low_level::exit(i32::from(Exit::Incomplete.code()));
        });
        if let Err(error) = timer {
            log::error!(error:%; "starting the timer for grace failed: send a second signal if the relay does not stop");
        }
        if let Some(signal) = signals.next() {
            logging::flush();
            low_level::exit(128 + signal);
        }
    })?;
    Ok(())
}
