//! Takes the one look of `outboxd alerts` at both servers, the table and the sources. `alerts.rs` judges what it finds.

use std::time::Duration;

use super::{ServerState, alerts, sources};
use crate::config::Settings;
use crate::error::finding::Finding;
use crate::error::{Error, Result, Server};
use crate::outbox::{AlertFacts, Outbox};
use crate::publisher::{CLOSE_MAX, Session, State};
use crate::source::Counting;

/// The broker gets this many probes before it counts as not answering, because one slow confirm shows no failure.
const PROBES_MAX: usize = 5;

/// The result of the look.
#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) alerts: Vec<Finding>,
    /// The errors that kept the look from seeing a server. Each also has an entry in `alerts`.
    pub(crate) failures: Vec<Error>,
}

impl Verdict {
    pub(crate) fn of(settings: &Settings, wait_max: Duration) -> Self {
        let mut verdict = Self::default();
        let late_after = alerts::late_after(wait_max, settings.interval);
        let database = verdict.look_at_database(settings, late_after);
        let broker = verdict.look_at_broker(settings);
        for (server, error) in [("broker", broker.err()), ("database", database.err())] {
            let Some(error) = error else { continue };
            let finding = Finding::of(server, &error.clone().after(&format!("cannot use the {server}")));
            verdict.alerts.insert(0, alerts::pointing_to_check(server, finding, &settings.database.table));
            verdict.failures.insert(0, error);
        }
        if verdict.alerts.iter().any(|alert| ["broker", "database"].contains(&alert.item)) {
            alerts::blame_the_outage(&mut verdict.alerts, &settings.database.table);
        }
        verdict
    }

    fn look_at_database(&mut self, settings: &Settings, late_after: Duration) -> Result<()> {
        let (mut outbox, table) = (Outbox::with(settings), &settings.database.table);
        if outbox.server()?.read_only {
            let text = "the database is a standby, so no event can be marked as published";
            let finding = Finding::warning("database", text, "connect to the primary");
            self.alerts.push(alerts::pointing_to_check("database", finding, table));
        }
        let facts = AlertFacts::read_with_history(&mut outbox)?;
        // If row security hides all rows, the table only looks empty.
        facts.hidden.iter().find_map(Finding::to_error).map_or(Ok(()), Err)?;
        self.alerts.extend(alerts::of_hidden_rows(&facts, table));
        self.alerts.extend(alerts::of_events(&facts, late_after, settings));
        for survey in sources::survey(&mut outbox, Counting::Late(late_after))? {
            self.alerts.extend(alerts::of_source(&survey.findings, table));
            self.alerts.extend(alerts::of_late_rows(&survey, late_after, table));
        }
        Ok(())
    }

    fn look_at_broker(&mut self, settings: &Settings) -> Result<()> {
        let mut session = Session::with(settings)?;
        let mut answer = session.probe();
        for _ in 1..PROBES_MAX {
            if answer.is_err() && matches!(session.state(), State::Open) {
                answer = session.probe();
            }
        }
        let state = ServerState::from(session.state());
        session.close(CLOSE_MAX);
        if let ServerState::Blocked(_) = state {
            let finding = state.finding(Server::Broker, &settings.database.table);
            self.alerts.splice(0..0, finding.map(|finding| Finding { item: "broker", ..finding }));
            return Ok(());
        }
        answer.map(drop)
    }
}
