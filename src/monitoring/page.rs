//! Renders the status page: one self-contained, read-only HTML document that fits both phone and desktop screens.
//!
//! The `html!` macro escapes every value, so text from events and servers cannot inject HTML.

mod plot;
mod words;

use std::time::{Duration, Instant, SystemTime};

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::failures::{FailureGroup, LastOutcome};
use super::health;
use super::numbers::{Numbers, ServerRecord};
use crate::config::{Database, Secret, Settings, TableName};
use crate::diagnosis::{ServerState, events};
use crate::error::finding::{Finding, State};
use crate::error::remedy::{Command, ShellCommand};
use crate::outbox::operate::refusals::Refusals;
use crate::outbox::operate::{DEPTH_MAX, with_new_causes};
use crate::outbox::{Backlog, BlockedKey};
use crate::publisher;
use crate::shell;
use crate::source::Survey;
use crate::text::{self, at_least};
use plot::Plot;
use words::{ago, clock, count, rate};

const STYLE: &str = include_str!("page/style.css");

/// The browser reloads the page after this many seconds, which is the time between two samples of the plots.
const REFRESH_S: u64 = 15;

/// Backlog figures that are older than this are marked as old. By then, two reads of the table have been missed.
const OLD: Duration = Duration::from_secs(90);

/// The settings that the page shows. A URL may change while the relay runs, if it comes from a file.
#[derive(Debug, Clone)]
pub(super) struct Deployment {
    pub(super) table: TableName,
    database: Database,
    amqp_url: Secret,
    /// The relay counts as stuck if it gives no sign of life for longer than this.
    pub(super) silence_max: Duration,
}

impl Deployment {
    pub(super) fn of(config: &Settings) -> Self {
        Self {
            table: config.database.table.clone(),
            database: config.database.clone(),
            amqp_url: config.amqp_url.clone(),
            silence_max: health::silence_max(config.database.open_timeout),
        }
    }
}

/// Renders a command for the operator to copy.
fn command_box(command: &ShellCommand) -> Markup {
    html! { code.command { (command) } }
}

/// Renders the status page from the current numbers.
pub(super) fn html(deployment: &Deployment, numbers: &Numbers) -> String {
    let illness = health::illness(numbers, deployment.silence_max, Instant::now());
    let now = SystemTime::now();
    let mut findings = Vec::new();
    if let Some(why) = illness {
        let stuck = Finding::warning("relay", format!("the relay is stuck: {why}"), "restart it");
        findings.push(stuck.fatal_if(true));
    }
    findings.extend(health::findings(numbers, &deployment.table));
    findings.extend(events::full_queue(&numbers.refusals, &deployment.amqp_url));
    if findings.is_empty() {
        let text = if numbers.last_tick.is_some() {
            "the relay is running"
        } else {
            "the first poll has not ended yet"
        };
        findings.push(Finding::ok("relay", text));
    }

    // Replace control characters with their escape sequences. This is safe on finished HTML, because the escapes
    // contain no character that is special in HTML.
    let main = text::one_line(&Page { deployment, numbers, now }.main(&findings).into_string());
    String::from(html! { (DOCTYPE) html lang="en" {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            meta http-equiv="refresh" content=(REFRESH_S);
            meta name="robots" content="noindex";
            link rel="icon" href="data:,";
            title { (title(&findings)) }
            style { (PreEscaped(STYLE)) }
        }
        body { (PreEscaped(main)) }
    } })
}

struct Page<'a> {
    deployment: &'a Deployment,
    numbers: &'a Numbers,
    now: SystemTime,
}

impl Page<'_> {
    fn main(&self, findings: &[Finding]) -> Markup {
        let Deployment { table, database, amqp_url, .. } = self.deployment;
        let database = &database.describe();
        let broker = &publisher::describe_url(&amqp_url.current());
        html! { main {
            header {
                h1 { "outboxd" }
                span { (table) " → " (broker) }
                span { "version " (env!("CARGO_PKG_VERSION")) }
                span.now { (clock(self.now, self.now)) " UTC, reloads every " (REFRESH_S) "s" }
            }
            @for finding in findings { (banner(finding)) }
            @if findings.iter().any(|finding| finding.state != State::Ok) { p.faint.note {
                "If this relay reads its URLs from environment variables, the commands on this page need \
                 the same variables."
            } }
            div.cards {
                (self.server("Broker", broker, self.numbers.node.as_deref(), &self.numbers.broker))
                (self.server("Database", database, None, &self.numbers.database))
                section.card { h3 { "Relay" } (self.relay()) }
                section.card { h3 { "Not published" } (self.outcomes()) }
            }
            (self.backlog()) (self.plots()) (self.refusals()) (self.blocked_keys()) (self.failures())
            footer { p {
                "More detail: " code { (shell::outboxd("status", table)) }
                ". One event, and why it is not sent: " code { (shell::outboxd("show row:ID", table)) }
                ". For monitoring: " code { "/metrics" } ", " code { "/healthz" } ", " code { "/readyz" } "."
            } }
        } }
    }

    fn relay(&self) -> Markup {
        let Numbers { last_tick, interval, started, settled, .. } = self.numbers;
        definitions(&[
            ("last poll", last_tick.map_or("none yet".into(), |at| ago(at, self.now) + " ago"), ""),
            ("poll interval", text::duration(*interval), ""),
            ("uptime", ago(*started, self.now), ""),
            ("published", count(settled.published), ""),
        ])
    }

    fn server(&self, name: &str, address: &str, node: Option<&str>, record: &ServerRecord) -> Markup {
        let (class, state) = match record.state {
            ServerState::Blocked(_) => ("bad", "blocked"),
            ServerState::Usable => ("good", "usable"),
            ServerState::Unusable(_) => ("bad", "not usable"),
            ServerState::Unknown => ("none", "not used yet"),
        };
        html! { section.card {
            h3 { (name) span.pill.(class) { (state) } }
            p { code { (address) } }
            @if !record.is_down() {
                @if let Some(node) = node { p { "on node " code { (node) } } }
            }
            p.faint {
                @if let Some(at) = record.since { "for " (ago(at, self.now)) ", since " (clock(at, self.now)) " UTC" }
                @if record.reconnects > 0 { "; reconnects: " (count(record.reconnects)) }
            }
        } }
    }

    fn outcomes(&self) -> Markup {
        let Numbers { failed, dead, settled, possible_duplicates, unmarked, .. } = self.numbers;
        definitions(&[
            ("refused, retried", count(failed.values().sum()), ""),
            ("became dead", count(dead.values().sum()), "alarm"),
            ("expired", count(settled.expired), ""),
            ("sent, unconfirmed", count(possible_duplicates.values().sum()), ""),
            ("confirmed, not marked", count(*unmarked), "alarm"),
        ])
    }

    fn backlog(&self) -> Markup {
        let Some(figures) = &self.numbers.figures else {
            let why = if self.numbers.not_gathered.is_some() { "could not be" } else { "has not been" };
            return html! { h2 { "Backlog" } p.faint { "The table " (why) " read yet." } };
        };
        let age = figures.looked.elapsed();
        let counts = figures.unfinished;
        let backlog = figures.backlog.as_ref();
        let blocked = figures.blocked.as_ref();
        let more = backlog.is_some_and(|backlog| backlog.more);
        let keys = blocked.map_or("not known".into(), |keys| bounded(keys.count, keys.more));
        let has_blocked_keys = blocked.is_some_and(|keys| keys.count > 0);
        let events = |field: fn(&Backlog) -> u64| match backlog {
            None => "not known".into(),
            Some(backlog) => bounded(field(backlog), more),
        };
        let oldest = |field: fn(&Backlog) -> Option<Duration>| match backlog.map(field) {
            None => "not known".into(),
            Some(None) if more => "none found".into(),
            Some(None) => "none".into(),
            Some(Some(age)) => format!("{}{}", at_least(more), text::age(age)),
        };

        let by_status = definitions(&[
            ("WAITING", count(counts.waiting), ""),
            ("FAILED", count(counts.failed), ""),
            ("DEAD", count(counts.dead), "alarm"),
            ("blocked keys", keys, if has_blocked_keys { "alarm" } else { "" }),
        ]);
        let due = definitions(&[
            ("due now", events(|backlog| backlog.due), ""),
            ("longest wait since due", oldest(|backlog| backlog.oldest_due), ""),
            ("held back by their key", events(|backlog| backlog.held_back), ""),
        ]);
        let not_due = definitions(&[
            ("younger than min_age", events(|backlog| backlog.young), ""),
            ("backing off", events(|backlog| backlog.backing_off), ""),
            ("the next is due at", self.numbers.backoff_end.map_or("-".into(), |at| clock(at, self.now)), ""),
            ("oldest refused event's age", oldest(|backlog| backlog.oldest_refused), ""),
            ("scheduled", events(|backlog| backlog.scheduled), ""),
        ]);
        html! {
            h2 { "Backlog " span { (text::age(age)) " ago " @if age > OLD { span.pill.warn { "old" } } } }
            div.cards { @for list in [by_status, due, not_due] { section.card { (list) } } }
            @if !figures.sources.is_empty() {
                h2 { "Sources" }
                div.cards { @for source in &figures.sources { (source_card(source)) } }
            }
        }
    }

    fn plots(&self) -> Markup {
        let history = &self.numbers.history;
        let now = Instant::now();
        let rates = history.points(now, |sample| sample.rate);
        let ages = history.points(now, |sample| sample.age.map(|age| age.as_secs_f64()));
        let due = history.points(now, |sample| sample.due.map(|due| due as f64));
        let seconds = |value: f64| text::duration(Duration::try_from_secs_f64(value).unwrap_or_default());
        let plots = [
            Plot {
                title: "Published",
                points: &rates,
                form: &|value| format!("{} / s", rate(value)),
                class: "rate",
            },
            Plot { title: "Age of the oldest due event", points: &ages, form: &seconds, class: "age" },
            Plot { title: "Due or held back", points: &due, form: &rate, class: "due" },
        ];
        html! { h2 { "Over time" } div.plots { @for plot in plots { (plot.html()) } } }
    }

    fn refusals(&self) -> Markup {
        let Refusals { groups, others, more, .. } = &self.numbers.refusals;
        html! { @if !groups.is_empty() {
            h2 { "Dead and refused events" }
            ul.rows { @for group in groups { li {
                div.row {
                    span.pill.(if group.filter.is_dead { "bad" } else { "warn" }) { (group.status()) }
                    span { (bounded(group.count, *more)) }
                    code { (group.event_type()) }
                }
                p.faint { (group.reason()) }
                div.commands {
                    (command_box(&group.command(&self.deployment.table)))
                    @for note in group.notes() { span.faint { (note) } }
                }
            } } }
            @if *others > 0 { p.more { "And " (bounded(*others, *more)) " in smaller groups." } }
        } }
    }

    fn blocked_keys(&self) -> Markup {
        let blocked = self.numbers.figures.as_ref().and_then(|figures| figures.blocked.as_ref());
        let Some(blocked) = blocked.filter(|keys| !keys.heads.is_empty()) else { return html! {} };
        let left = blocked.count.saturating_sub(u64::try_from(blocked.heads.len()).unwrap_or(u64::MAX));
        html! {
            h2 { "Blocked keys" }
            ul.rows { @for (head, is_new) in with_new_causes(&blocked.heads) { (self.blocked_key(head, is_new)) } }
            @if blocked.more {
                p.more { "The search stopped at its limit, so more keys may be blocked than are listed here." }
            } @else if left > 0 {
                p.more { "And " (count(left)) " more." }
            }
        }
    }

    fn blocked_key(&self, head: &BlockedKey, with_reason: bool) -> Markup {
        let class = if head.status == "DEAD" { "bad" } else { "warn" };
        let is_erased =
            self.numbers.figures.as_ref().is_some_and(|figures| figures.erased_heads.contains(&head.id));
        // The commands name the event by row id. With `--key --head`, a command copied from an outdated page could hit
        // the key's next event instead.
        let action = |verb, effect: &str| {
            let command =
                command_box(&shell::outboxd(verb, &self.deployment.table).flag("--id", shell::row(head.id)));
            html! { div.commands { (command) span.faint { (effect) } } }
        };
        html! { li {
            div.row {
                code { b { (head.key) } }
                span.pill.(class) {
                    (head.status)
                    @if let Some(age) = head.time_in_status() { " for " (text::age(age)) }
                }
                span.when {
                    @if head.depth > DEPTH_MAX { "more than " }
                    (count(head.depth.min(DEPTH_MAX))) " waiting"
                }
            }
            p.faint {
                "event " (head.id) " (" code { (head.event_type) } ")"
                @if let Some(at) = &head.due_at { "; due at " (at) }
                @if with_reason { ": " (head.last_error.as_deref().unwrap_or("scheduled")) }
            }
            @if head.status != "WAITING" && !is_erased { (action("retry", "retries the event")) }
            (action("skip", "skips the event, so that it is never sent"))
        } }
    }

    fn failures(&self) -> Markup {
        // One cause can have several groups, because some of its events are still FAILED while others are DEAD. Groups
        // with the same reason and event type share one row.
        let mut rest: Vec<_> = self.numbers.failures.groups().collect();
        let mut rows = Vec::new();
        while let Some(FailureGroup { at, event_type, reason, .. }) = rest.first().copied() {
            let (groups, others): (Vec<_>, Vec<_>) = rest
                .into_iter()
                .partition(|group| group.reason == *reason && group.event_type == *event_type);
            rest = others;
            rows.push(html! {
                div.row {
                    @for group in groups { (group_status(group)) }
                    code { (event_type) }
                    span.when { (ago(*at, self.now)) " ago, " (clock(*at, self.now)) }
                }
                p.faint { (reason) }
            });
        }
        html! {
            h2 { "Last failures " span { "as this relay saw them" } }
            @if rows.is_empty() { p.faint { "None since the start." } } @else {
                ul.rows { @for row in rows { li { (row) } } }
                (command_box(&shell::outboxd("list --status failed,dead", &self.deployment.table)))
            }
        }
    }
}

fn source_card(source: &Survey) -> Markup {
    let pending = source.pending.map_or("not known".into(), count);
    let no_age = if source.pending.is_some() { "-" } else { "not known" };
    let oldest = source.oldest.map_or(no_age.into(), text::age);
    html! { section.card {
        h3 { code { (source.name) } }
        (definitions(&[("pending rows", pending, ""), ("age of the oldest", oldest, "")]))
    } }
}

/// Formats a count, with "at least" before it if the count is a lower bound.
fn bounded(number: u64, is_lower_bound: bool) -> String {
    format!("{}{}", at_least(is_lower_bound), count(number))
}

/// Renders the status of a failure group, and the number of its events.
fn group_status(FailureGroup { ids, has_more, became, .. }: &FailureGroup) -> Markup {
    let number = count(ids.len() as u64);
    let last = ids.last().copied().unwrap_or_default();
    let which = match (ids.len(), has_more) {
        (1, false) => format!("event {last}"),
        (_, false) => format!("{number} events, last {last}"),
        (_, true) => format!("{number} or more events, last {last}"),
    };
    let (status, class) = match became {
        LastOutcome::Failed => ("FAILED", "warn"),
        LastOutcome::Dead => ("DEAD", "bad"),
        LastOutcome::Expired => ("EXPIRED", "warn"),
        LastOutcome::Unconfirmed => ("unconfirmed", "warn"),
        LastOutcome::Published => ("PUBLISHED", "good"),
    };
    html! { span.pill.(class) { (status) } span { (which) } }
}

/// Renders a definition list from rows of name, value and CSS class. A zero is never styled as an alarm.
fn definitions(rows: &[(&str, String, &str)]) -> Markup {
    html! { dl { @for (name, value, class) in rows {
        dt { (name) }
        dd.(if value == "0" { "zero" } else { class }) { (value) }
    } } }
}

/// Returns the text for the browser's tab, which names the worst state among the findings.
fn title(findings: &[Finding]) -> &'static str {
    match findings {
        [Finding { state: State::Ok, .. }] => "outboxd: healthy",
        _ if findings.iter().any(Finding::is_error) => "outboxd: error",
        _ => "outboxd: warning",
    }
}

/// Renders a finding for the top of the page. The part of its text before the first colon becomes the headline.
fn banner(Finding { state, text, steps, .. }: &Finding) -> Markup {
    let (headline, cause) = text.split_once(": ").unwrap_or((text, ""));
    let (first, rest) = headline.split_at_checked(1).unwrap_or(("", headline));
    let class = match state {
        State::Ok => "good",
        State::Warning => "warn",
        State::Error(_) => "bad",
    };
    html! { section.verdict.(class) {
        b { (first.to_uppercase()) (rest) }
        @if !cause.is_empty() { p { (cause) } }
        @for step in steps.steps() { div.commands {
            (step.introduction())
            @match &step.command {
                Some(Command::Shell(command)) => (command_box(command)),
                Some(statement) => code.command.sql { (statement.for_pasting()) },
                None => {}
            }
        } }
    } }
}

#[cfg(test)]
mod tests;
