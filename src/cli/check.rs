//! `outboxd check`: prints the findings of the `diagnosis` module as text or JSON.

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::environment::Environment;
use super::exit::Exit;
use super::flags::{all, examples, settings, switch};
use super::layout::{Line, Severity, Tone};
use super::print;
use super::settings::{Gathered, exposed_passwords, gather};
use crate::config::{Problems, origins};
use crate::diagnosis::{self, Report, Routed, Seen, Subject};
use crate::error::finding::{Finding, State};

/// Returns the definition of the `check` command and its flags.
pub(super) fn command() -> Command {
    settings(Command::new("check"), &all())
        .about("Check settings, servers, privileges and routes, and suggest fixes; publish only a probe")
        .arg(switch("json", "print JSON"))
        .after_help(examples("outboxd check", "outboxd check --json --config /etc/outboxd/outboxd.toml"))
}

/// Runs all checks and prints the findings. The most serious error decides the exit code.
pub(crate) fn check(matches: &ArgMatches, environment: &Environment) -> Exit {
    let gathered = gather("check", matches, environment);
    let mut subject = Subject::of(&gathered.input, gathered.is_half_read);
    subject.settings = super::inbox_url::for_queues(subject.settings, matches, environment);
    let mut report = diagnosis::check(&subject);

    let mut of_this_machine = configuration(&gathered);
    of_this_machine.extend(gathered.home_root_warning());
    of_this_machine.extend(exposed_passwords(matches));
    report.findings.splice(0..0, of_this_machine);

    if matches.get_flag("json") {
        print::line(document(&report));
    } else {
        print(&report);
    }
    worst(&report.findings)
}

fn configuration(gathered: &Gathered) -> Vec<Finding> {
    if let Err(Problems(problems)) = gathered.finish(gathered.input.for_relay()) {
        return problems.into_iter().map(|problem| problem.finding).collect();
    }
    let routes = match gathered.input.routes.len() {
        0 => String::new(),
        1 => "; it has 1 route".into(),
        count => format!("; it has {count} routes"),
    };
    let origins = origins(&gathered.input.given).join(", ");
    let valid = Finding::ok("configuration", format!("valid; given by {origins}{routes}"));
    [vec![valid], gathered.input.warnings()].concat()
}

fn print(report: &Report) {
    let mut lines = Vec::new();
    for finding in &report.findings {
        match print::terminal() {
            Some(_) => lines.push(terminal_line(finding)),
            None => lines.extend(piped_lines(finding)),
        }
    }
    if !report.routes.is_empty() {
        lines.push(Line::heading("where each type goes"));
        lines.extend(report.routes.iter().map(|routed| Line::new(sentence(routed))));
    }
    print::lines(lines);

    let count = |line: Line, of: &str, tone| match count_findings(report, of) {
        0 => line.text(format_args!("0 {of}s")),
        1 => line.toned(tone, format_args!("1 {of}")),
        count => line.toned(tone, format_args!("{count} {of}s")),
    };
    let errors = count(Line::default().after_gap(), "error", Tone::Bad);
    print::lines([count(errors.text(", "), "warning", Tone::Warning)]);
}

/// Returns a finding in three columns, with its remedy below the text.
fn piped_lines(Finding { item, state, text, remedy, .. }: &Finding) -> Vec<Line> {
    let mut lines = vec![Line::new(format_args!("{:<8} {item:<17} {text}", state_name(*state)))];
    lines.extend(remedy.as_ref().map(|remedy| Line::new(format_args!("{:26} -> {remedy}", ""))));
    lines
}

/// In a terminal, the columns of a pipe would leave too little room for a problem and its remedy.
fn terminal_line(finding: &Finding) -> Line {
    let Finding { item, state, .. } = finding;
    let name = state_name(*state);
    let problem = |tone, severity| {
        Line::default().toned(tone, name).text(format_args!("  {item}: ")).severity(severity)
    };
    let line = match state {
        State::Ok => Line::default().label(Tone::Good, name, 3).label(Tone::Plain, item, 17),
        // A lost queue must be seen before the events are retried, as the warnings about them suggest.
        State::Warning if *item == "queue" => problem(Tone::Warning, Severity::Alert),
        State::Warning => problem(Tone::Warning, Severity::Warning),
        State::Error(_) => problem(Tone::Bad, Severity::Error),
    };
    line.finding(finding)
}

/// Returns a line such as `  order.paid, 12 unfinished: exchange "orders", routing key "paid" (route 1, order.*)`.
fn sentence(routed: &Routed) -> String {
    let seen = match routed.seen {
        Seen::Table(count) => format!(", {count} unfinished"),
        Seen::Route => String::new(),
    };
    let to = match routed.to() {
        Some((exchange, key)) => format!("exchange {exchange:?}, routing key {key:?}"),
        None => "nowhere".into(),
    };
    format!("  {}{seen}: {to} ({})", routed.event_type, routed.by())
}

fn state_name(state: State) -> &'static str {
    match state {
        State::Ok => "ok",
        State::Warning => "warning",
        State::Error(_) => "error",
    }
}

fn count_findings(report: &Report, state: &str) -> usize {
    report.findings.iter().filter(|finding| state_name(finding.state) == state).count()
}

fn finding_json(finding: &Finding) -> Value {
    let Finding { item, state, text, remedy, .. } = finding;
    json!({ "item": item, "state": state_name(*state), "text": text, "remedy": remedy })
}

fn route_json(routed: &Routed) -> Value {
    let to = routed.to();
    let unfinished = match routed.seen {
        Seen::Table(count) => Some(count),
        Seen::Route => None,
    };
    json!({
        "event_type": routed.event_type,
        "unfinished": unfinished,
        "route": routed.by,
        "exchange": to.map(|(exchange, _)| exchange),
        "routing_key": to.map(|(_, key)| key),
        "state": state_name(routed.state()),
    })
}

fn document(report: &Report) -> Value {
    json!({
        "errors": count_findings(report, "error"),
        "warnings": count_findings(report, "warning"),
        "findings": report.findings.iter().map(finding_json).collect::<Vec<_>>(),
        "routes": report.routes.iter().map(route_json).collect::<Vec<_>>(),
    })
}

/// Returns the exit code of the most serious error. An error that an operator must fix ranks above an outage, which may
/// end by itself.
fn worst(findings: &[Finding]) -> Exit {
    let order = [Exit::Internal, Exit::Configuration, Exit::Denied, Exit::Unavailable];
    let codes: Vec<_> =
        findings.iter().filter_map(Finding::to_error).map(|error| Exit::from(error.kind())).collect();
    order.into_iter().find(|code| codes.contains(code)).unwrap_or(Exit::Done)
}

#[cfg(test)]
mod tests {
    use crate::error::{Kind, Server};

    use super::*;

    #[test]
    fn the_most_serious_error_decides_the_exit_code() {
        let error = |kind| Finding::error("x", kind, "y");
        let (gone, denied) = (Kind::Unavailable(Server::Broker), Kind::Denied(Server::Database));
        let cases: [(&[Finding], Exit); 5] = [
            (&[], Exit::Done),
            (&[Finding::ok("x", "y"), Finding::warning("x", "y", "z")], Exit::Done),
            (&[error(gone)], Exit::Unavailable),
            (&[error(gone), error(denied)], Exit::Denied),
            (&[error(denied), error(Kind::Configuration), error(gone)], Exit::Configuration),
        ];
        for (findings, expected) in cases {
            assert_eq!(worst(findings), expected, "{findings:?}");
        }
    }
}
