//! Sources, as `status` prints them.

use serde_json::{Value, json};

use crate::cli::print;
use crate::source::Survey;
use crate::text;

pub(super) fn print(Survey { name, pending, oldest, findings }: &Survey) {
    let oldest = oldest.map(|age| format!(", the oldest for {}", text::age(age))).unwrap_or_default();
    print::line(format_args!("\nsource    {}: {pending} pending{oldest}", print::one_line(name)));
    for finding in findings {
        let state = if finding.is_error() { "OUTAGE" } else { "warning" };
        print::line(print::one_line(&format!("  {state}: {finding}")));
    }
}

pub(super) fn json(Survey { name, pending, oldest, findings }: &Survey) -> Value {
    let texts =
        |is_error| findings.iter().filter(move |it| it.is_error() == is_error).map(ToString::to_string);
    json!({
        "table": name,
        "pending": pending,
        "oldest_pending_age_seconds": oldest.map(|age| age.as_secs_f64()),
        "outages": Vec::from_iter(texts(true)),
        "warnings": Vec::from_iter(texts(false)),
    })
}
