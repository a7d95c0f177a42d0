//! The checks for the `listen` setting: that the table has its NOTIFY trigger, and that a NOTIFY from another session
//! arrives.

use std::time::{Duration, Instant};

use crate::config::Settings;
use crate::error::Result;
use crate::error::remedy::Remedy;
use crate::outbox::listen::Listener;
use crate::shell;
use crate::text;

use crate::error::finding::Finding;

/// The check waits this long for its test notification to arrive.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// The payload of the test notification.
const TEST: &str = "outboxd check";

pub(super) fn check(Settings { database, listen_url, sources, .. }: &Settings) -> Vec<Finding> {
    let mut listener = Listener::new(database, listen_url.as_ref());
    let has_trigger = match listener.open() {
        Ok(has_trigger) => has_trigger,
        Err(error) => return vec![Finding::of("notify", &error)],
    };
    let trigger = if has_trigger {
        Finding::ok("trigger", "sends a NOTIFY for each statement that writes events")
    } else {
        Finding::warning(
            "trigger",
            "the table has no NOTIFY trigger: events wait for the next poll, unless the application sends \
             a NOTIFY itself",
            Remedy::step(
                "unless the application uses two-phase commit, create the trigger with:",
                shell::outboxd("init --notify", &database.table),
            ),
        )
    };
    let heard = hear(&mut listener).unwrap_or_else(|error| Finding::of("notify", &error));
    listener.close();

    let mut findings = vec![trigger, heard];
    if !sources.is_empty() {
        findings.push(Finding::ok(
            "notify",
            "the outbox's trigger does not cover a source, whose rows wait for the next poll unless their writer \
             notifies; see \"Lower latency\" in docs/performance.md",
        ));
    }
    findings
}

fn hear(listener: &mut Listener) -> Result<Finding> {
    let began = Instant::now();
    let message = format!("a test notification on {}", listener.channel());
    listener.notify(TEST)?;
    while let Some(left) = HEARD_WITHIN.checked_sub(began.elapsed()) {
        if listener.wait(left)?.iter().any(|payload| payload == TEST) {
            let took = text::duration(began.elapsed());
            return Ok(Finding::ok("notify", format!("{message} arrived after {took}")));
        }
    }
    Ok(Finding::warning(
        "notify",
        format!("{message} did not arrive within {HEARD_WITHIN:?}: events wait for the next poll"),
        "a connection pooler in transaction mode may be the cause; set listen_url to PostgreSQL's direct \
         address",
    ))
}
