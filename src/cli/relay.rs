//! `outboxd run`: starts the relay, and stops it on a signal.

use std::io::{self, ErrorKind};
use std::thread;

use super::exit::Exit;
use super::systemd::Manager;
use super::{logging, once, print, signals};
use crate::config::Settings;
use crate::diagnosis::events;
use crate::monitoring::{self, Monitor};
use crate::outbox::Outbox;
use crate::outbox::operate::backlog::sample_backlog;
use crate::publisher;
use crate::relay::{Happening, Relay};

/// Runs the relay until SIGTERM or SIGINT arrives, unless the table has a relay with another broker.
pub(crate) fn run(config: Settings, manager: Manager) -> Exit {
    let Some(stop) = signals::listen(config.grace, manager.clone(), None) else {
        return Exit::Internal;
    };
    log::info!(
        version = env!("CARGO_PKG_VERSION"),
        table:% = config.database.table,
        database:% = config.database.describe(),
        broker:% = publisher::describe_url(config.amqp_url.expose()),
        interval:% = humantime::format_duration(config.interval);
        "started"
    );
    if let Some(warning) = crate::diagnosis::broker::short_claim(&config) {
        warning.log();
    }

    let mut relay = Relay::with(config.clone());
    if let Err(exit) = start_monitoring(&config, &mut relay) {
        return exit;
    }
    // systemd is told that the service is ready even if a server is down, because the relay waits for the server.
    if let Some(mut notifier) = manager.ready(monitoring::silence_max(config.database.open_timeout)) {
        relay = relay.observed_by(move |happening| notifier.observe(happening));
    }
    if !config.min_age.is_zero() {
        relay = relay.observed_by(say_what_it_waits_for(config));
    }

    let ended = relay.run_unless_refused(&stop);
    relay.close();
    let total = match ended {
        Ok(total) => total,
        Err(error) => return print::failure(&error),
    };
    logging::info("stopped", &total.counts().collect::<Vec<_>>());
    Exit::Done
}

/// Monitors the relay if `metrics_addr` or `metrics_file` is set.
fn start_monitoring(config: &Settings, relay: &mut Relay) -> Result<(), Exit> {
    // The port is bound first, so that a relay which was started twice does not overwrite the other's metrics file.
    let listener = config.metrics_addr.map(|addr| monitoring::listen(addr, "metrics_addr")).transpose();
    let started = match listener.map_err(|error| listening_failed(&error))? {
        Some(listener) => Monitor::start(relay).and_then(|monitor| monitor.serve_on(listener)),
        None if config.metrics_file.is_some() => Monitor::start(relay).map(drop),
        None => Ok(()),
    };
    started.map_err(|error| print::failure(&error))
}

/// Prints why `metrics_addr` could not be bound, and returns the exit code.
fn listening_failed(error: &io::Error) -> Exit {
    print::error(error);
    match error.kind() {
        // These two errors may be temporary: another relay is still stopping, or the network is still starting.
        ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable => Exit::Unavailable,
        ErrorKind::PermissionDenied => Exit::Denied,
        _ => Exit::Configuration,
    }
}

/// Returns an observer that logs what the relay waits for if its first successful poll finds no due event. With the
/// default `min_age` and `interval`, the log would otherwise stay silent for up to a minute.
fn say_what_it_waits_for(config: Settings) -> impl FnMut(Happening<'_>) {
    let mut first = Some(config);
    move |happening| {
        let Happening::Ticked { tally, trouble: None, .. } = happening else { return };
        let Some(config) = first.take() else { return };
        if tally.claimed > 0 {
            return;
        }

        let say = move || {
            let min_age = config.min_age;
            let mut outbox = Outbox::with(&config);
            let Ok(backlog) = sample_backlog(&mut outbox) else { return };
            let backoff = events::backoff_note(&backlog, outbox.table()).to_string();
            log::info!(
                min_age:% = humantime::format_duration(min_age),
                now = once::nothing_due(&backlog, min_age, &backoff).as_str();
                "waiting: an event is sent only once it is older than min_age, at the next poll"
            );
        };
        // The backlog is counted on another thread, so that a large table does not delay the relay. If the thread
        // cannot start, the log line is left out.
        let _ = thread::Builder::new().name("outboxd-count".into()).spawn(say);
    }
}
