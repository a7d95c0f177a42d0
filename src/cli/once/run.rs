//! Runs `once` on a thread of its own, so that the command can end on time even if a server does not answer.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, at, bounded, never, select};

use super::Once;
use crate::cli::progress::Count;
use crate::config::Settings;
use crate::diagnosis::events;
use crate::error::finding::Finding;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Tally;
use crate::monitoring::Figures;
use crate::outbox::operate::backlog::{are_many_scheduled, sample_backlog, sample_backlog_beside_few};
use crate::outbox::operate::may_hide_rows;
use crate::outbox::{Backlog, Outbox};
use crate::relay::{Happening, Relay, Stop, Tick, Trouble};
use crate::source::Mover;

/// The results of a run so far. The relay's thread fills them in, and the main thread prints them.
#[derive(Default)]
pub(super) struct RunSummary {
    /// The counts of the events whose outcome has been written to the table.
    pub(super) tally: Tally,
    /// This is true if `Relay::once` has returned.
    pub(super) ended: bool,
    /// This is true if a signal stopped the run.
    pub(super) stopped: bool,
    /// This is true if the run reached `--max-duration` or `--max-events`.
    pub(super) at_bound: bool,
    /// This is true if the run reached one of those two limits and then found that no more events are due.
    pub(super) drained: bool,
    /// This is true if events were refused or may still be due, or if rows of a source cannot be moved.
    pub(super) leaves_work: bool,
    pub(super) took: Duration,
    pub(super) trouble: Option<Trouble>,
    /// An error in the table's or a source's setup that keeps events from being sent, even though no SQL statement
    /// fails.
    pub(super) unusable: Option<Error>,
    /// The counts of the waiting events. They are read only if no event was due, and may be lower bounds.
    pub(super) backlog: Option<Result<Backlog>>,
    /// A note that says when the next event's back-off ends. It is empty if no event backs off.
    pub(super) backoff_note: String,
    /// This is true if the backlog was not counted, because so many events are scheduled that counting would be slow.
    pub(super) is_uncounted: bool,
    /// The exchange and routing key of each destination for which the broker sends no confirms.
    pub(super) silent: Vec<(String, String)>,
    pub(super) figures: Option<Figures>,
}

/// Runs the relay on a new thread and waits for it, but no longer than `grace` after a signal or after
/// `--max-duration`. Events that are still in flight then become due again. Returns `None` if the thread panicked; the
/// panic has been logged.
///
/// # Errors
/// Fails if the thread cannot be started.
pub(super) fn run(
    config: Settings,
    options: &Once,
    stop: Stop,
    mut grace_is_over: Receiver<()>,
    count: Option<Arc<Count>>,
) -> std::io::Result<Option<RunSummary>> {
    let began = Instant::now();
    let until = options.max_duration.and_then(|limit| began.checked_add(limit.saturating_add(config.grace)));
    let shared = Arc::default();
    let (running, thread_ended) = bounded::<()>(0);
    let options = options.clone();
    let theirs = Arc::clone(&shared);
    thread::Builder::new().name("outboxd-once".into()).spawn(move || {
        relay(config, &options, &stop, count, &theirs);
        drop(running);
    })?;

    let (stopped, at_bound) = loop {
        select! {
            recv(thread_ended) -> _ => break (false, false),
            recv(until.map_or_else(never, at)) -> _ => break (false, true),
            recv(grace_is_over) -> received => match received {
                Ok(()) => break (true, false),
                Err(_) => grace_is_over = never(),
            },
        }
    };

    let run = std::mem::take(&mut *lock(&shared));
    if run.ended {
        return Ok(Some(run));
    }
    Ok((stopped || at_bound).then(|| RunSummary {
        stopped,
        at_bound,
        leaves_work: true,
        took: began.elapsed(),
        ..run
    }))
}

/// Locks the summary. Never hold the lock while waiting for a server, because the main thread needs it to exit on time.
fn lock(run: &Mutex<RunSummary>) -> MutexGuard<'_, RunSummary> {
    run.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the relay once, and then reads what the summary needs. Each result is stored in `run` at once, because the main
/// thread may stop waiting at any moment.
fn relay(
    config: Settings,
    options: &Once,
    stop: &Stop,
    count: Option<Arc<Count>>,
    run: &Arc<Mutex<RunSummary>>,
) {
    let wants_figures = config.metrics_file.is_some();
    let mut relay = Relay::with(config).observed_by(observe(Arc::clone(run), count));

    let began = Instant::now();
    let mut tick = relay.once(stop, options.max_duration, options.max_events);
    let mut trouble = tick.trouble.clone();
    let source_error = relay.source_error();
    let leaves_work = |tick: &Tick| tick.leaves_work() || source_error.is_some();
    let silent = std::mem::take(&mut lock(run).silent);
    *lock(run) = RunSummary {
        silent,
        tally: tick.tally,
        ended: true,
        stopped: tick.stopped,
        at_bound: tick.more,
        took: began.elapsed(),
        trouble: trouble.clone(),
        unusable: source_error.clone().filter(|error| error.kind() != Kind::Unpublished),
        leaves_work: leaves_work(&tick),
        ..RunSummary::default()
    };

    let mut backlog = None;
    if trouble.is_none() && tick.more {
        tick.more = has_more(&mut relay);
        let mut run = lock(run);
        run.drained = !tick.more;
        run.leaves_work = leaves_work(&tick);
    } else if trouble.is_none() && tick.tally.claimed == 0 && !tick.stopped {
        trouble = relay.check_alarms();
        lock(run).trouble.clone_from(&trouble);
        backlog = relay.outbox().together(|outbox| read_backlog(outbox, options, wants_figures, run));
    }

    if trouble.as_ref().is_none_or(|trouble| trouble.error.may_be_of_table()) && !stop.requested() {
        inspect_table(&mut relay, trouble.as_ref(), run);
    }
    if wants_figures && trouble.is_none_or(|trouble| trouble.error.server() == Server::Broker) {
        relay.outbox().together(|outbox| gather_figures(outbox, backlog, run));
    }
    relay.close();
}

/// Returns an observer that keeps the summary and the progress line up to date while the relay works.
fn observe(run: Arc<Mutex<RunSummary>>, count: Option<Arc<Count>>) -> impl FnMut(Happening<'_>) + Send {
    move |happening| match happening {
        Happening::Settled { tally, .. } => {
            if let Some(count) = &count {
                count.add(tally.claimed.saturating_sub(tally.unconfirmed + tally.released));
            }
            lock(&run).tally += *tally;
        }
        Happening::SilentDestinations(addresses) => lock(&run).silent = addresses.into(),
        _ => {}
    }
}

/// Returns whether events may still be due after a run that has reached its limit.
fn has_more(relay: &mut Relay) -> bool {
    let has_due = relay.outbox().has_due().unwrap_or_else(|error| {
        log::warn!("cannot tell whether more events are due: {error}");
        true
    });
    has_due || relay.mover().is_some_and(Mover::has_more)
}

/// Counts the waiting events after a run in which none was due, records the counts and returns them.
///
/// Counting reads an index entry for every scheduled event. If there are many, the count is skipped and the result is
/// `None`, unless `--json` or the metrics file needs the numbers.
fn read_backlog(
    outbox: &mut Outbox,
    options: &Once,
    wants_figures: bool,
    run: &Mutex<RunSummary>,
) -> Option<Result<Backlog>> {
    let backlog = if options.json || wants_figures {
        sample_backlog(outbox)
    } else if are_many_scheduled(outbox) == Ok(true) {
        lock(run).is_uncounted = true;
        return None;
    } else {
        sample_backlog_beside_few(outbox)
    };
    lock(run).backlog = Some(backlog.clone());
    if !options.json {
        if let Ok(backlog) = &backlog {
            let note = events::backoff_note(backlog, outbox.table());
            lock(run).backoff_note = note.to_string();
        }
    }
    Some(backlog)
}

/// Logs the problems of the table, and records the first one that keeps events unsent.
fn inspect_table(relay: &mut Relay, trouble: Option<&Trouble>, run: &Mutex<RunSummary>) {
    let findings = match relay.table_findings(trouble) {
        Ok(findings) => findings,
        Err(error) => {
            log::debug!("{error}");
            // Nothing else shows that row security hides events. A table without it needs no access to the policies.
            if trouble.is_none() && may_hide_rows(relay.outbox(), &["select", "update"]) != Ok(false) {
                lock(run).unusable.get_or_insert(error);
            }
            return;
        }
    };

    // A finding that is an error is not logged here, because it is printed at the end as the command's error. If the
    // run has already failed with another error, the finding is logged instead.
    for finding in &findings {
        if trouble.is_some() || !finding.is_error() {
            finding.log();
        }
    }
    if let Some(error) = findings.iter().find_map(Finding::to_error) {
        lock(run).unusable = Some(error);
    }
}

/// Records the figures for the metrics file. `backlog` saves a query if the run has already read it.
fn gather_figures(outbox: &mut Outbox, backlog: Option<Result<Backlog>>, run: &Mutex<RunSummary>) {
    match outbox.unfinished().map(|unfinished| Figures::gather(outbox, unfinished, backlog)) {
        Ok((figures, _)) => lock(run).figures = Some(figures),
        Err(error) => log::warn!("reading the backlog for metrics_file failed: {error}"),
    }
}
