//! Defines the forms of the settings that hold a list of names. The configuration file gives such a list as an array. A
//! flag or a variable separates the names with commas.

use super::form::{Form, Parsed};
use super::stray_chars::parse_bare;
use crate::message::SHORT_STRING_MAX;

/// The placeholder in `--help`, by which a setting is recognised as a list.
pub(super) const LIST: &str = "NAMES";

/// The items of the alerts that can be switched off. The others say that a server or a named queue cannot be looked at.
const IGNORABLE_ALERTS: [&str; 22] = [
    "due",
    "refused",
    "dead",
    "held_back",
    "expired",
    "unknown_status",
    "future",
    "unerased",
    "order",
    "grants",
    "row_security",
    "read_only",
    "source",
    "source_late",
    "other_outbox",
    "other_broker",
    "stand_by",
    "other_routes",
    "no_consumer",
    "queue_length",
    "unhandled",
    "inbox",
];

pub(super) const QUEUES: Form<Vec<String>> =
    Form::new(LIST, "none, or a list of queue names, each 1 to 255 bytes long", |text, _| queues(text));

pub(super) const ALERTS: Form<Vec<String>> =
    Form::new(LIST, "none, or a list of alerts, such as expired", |text, _| alerts(text));

fn queues(text: &str) -> Parsed<Vec<String>> {
    let queues = names(text)?;
    // For the broker, an empty name stands for the queue that the channel has last declared.
    if queues.iter().all(|name| (1..=SHORT_STRING_MAX).contains(&name.len())) {
        Ok(queues)
    } else {
        Err(None)
    }
}

fn alerts(text: &str) -> Parsed<Vec<String>> {
    let alerts = names(&text.to_ascii_lowercase())?;
    if alerts.iter().all(|name| IGNORABLE_ALERTS.contains(&name.as_str())) {
        return Ok(alerts);
    }
    Err(Some(format!("only these alerts can be switched off: {}", IGNORABLE_ALERTS.join(", "))))
}

/// Parses a list, and drops repeated names. An array of the configuration file arrives here as JSON.
fn names(text: &str) -> Parsed<Vec<String>> {
    let written: Vec<String> = match text.trim() {
        text if text.eq_ignore_ascii_case("none") => Vec::new(),
        text if text.starts_with('[') => serde_json::from_str(text).map_err(|_| None)?,
        text => text.split(',').map(|name| name.trim().into()).collect(),
    };

    let mut names = Vec::new();
    for name in written {
        parse_bare(&name, |_| Some(())).map_err(|why| why.map(|why| format!("a name {why}")))?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_listed_with_commas_or_as_an_array() {
        for (text, expected) in [
            ("none", &[][..]),
            ("[]", &[]),
            ("billing", &["billing"]),
            (" billing , Billing.dead,billing", &["billing", "Billing.dead"]),
            (r#"["a,b", "none", "größe"]"#, &["a,b", "none", "größe"]),
        ] {
            assert_eq!(queues(text).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn an_empty_quoted_or_overlong_queue_name_is_rejected() {
        for text in ["", "a,,b", "a,", r#"[""]"#, r#"["a "]"#, r#""a","b""#, "[a]", "[1]", &"x".repeat(256)] {
            assert!(queues(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn an_unknown_alert_or_one_about_a_failed_check_cannot_be_switched_off() {
        assert_eq!(alerts("Expired,due").unwrap(), ["expired", "due"]);
        for text in ["expird", "database", "broker", "queue", "due,"] {
            assert!(alerts(text).unwrap_err().unwrap().contains("expired"), "{text:?}");
        }
    }
}
