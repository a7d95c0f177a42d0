//! Findings at the top of the page. Pure.

use maud::{Markup, html};

use crate::error::finding::{Finding, State};

/// What a browser's tab shows.
pub(super) fn title(findings: &[Finding]) -> &'static str {
    match findings {
        [Finding { state: State::Ok, .. }] => "outboxd: healthy",
        _ if findings.iter().any(Finding::is_error) => "outboxd: error",
        _ => "outboxd: warning",
    }
}

/// What comes before the text's first colon is the headline.
pub(super) fn banner(Finding { state, text, remedy, .. }: &Finding) -> Markup {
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
        @for step in remedy.iter().flat_map(|it| it.split_inclusive("; ")) { div.commands {
            @match step.trim_end_matches("; ").split_once(": outboxd ") {
                Some((words, arguments)) => { (words) ":" code.command { "outboxd " (arguments) } }
                None => (step),
            }
        } }
    } }
}
