//! Suggests what to write in place of an unknown name. The name may be a typo, a key of another part of the file, or
//! another program's name for one of outboxd's settings.

use super::queue::{BINDING_KEYS, QUEUE_KEYS};
use crate::config::Source;
use crate::config::settings::given::{Given, Origin, SHOWN_CHARS_MAX};
use crate::config::settings::stray_chars::lookalike;
use crate::config::settings::{ROUTE_KEYS, RouteKey, SETTINGS, Setting};
use crate::config::url::is_among;
use crate::text::cut;

/// The lowest Jaro-Winkler similarity (0 to 1) at which an unknown name counts as a typo of a known name.
const SIMILARITY_MIN: f64 = 0.85;

/// The names of the `[[...]]` headers that the configuration file may contain.
const HEADERS: [&str; 3] = ["route", "source", "queue"];

/// Other programs' names for a setting, each paired with outboxd's name. A search by similar spelling would find no
/// setting for these names, or the wrong one.
const SETTING_SYNONYMS: [(&[&str], &str); 5] = [
    (&["db_url", "postgres_url", "postgresql_url", "pg_url", "dsn"], "database_url"),
    (&["rabbitmq_url", "rabbit_url", "broker_url"], "amqp_url"),
    (&["poll_interval", "polling_interval"], "interval"),
    (&["batch_size"], "batch_rows"),
    (&["retries", "max_retries", "attempts", "max_attempts"], "max_failures"),
];

/// Other programs' names for a route's keys, each paired with outboxd's name.
const ROUTE_SYNONYMS: [(&[&str], &str); 4] = [
    (&["type", "pattern", "match"], "event_type"),
    (&["key", "topic", "binding_key"], "routing_key"),
    (&["exchange_type", "kind", "durable"], "declare"),
    (&["mandatory"], "unroutable"),
];

/// The names that a user may write in an attempt to choose a queue. outboxd has no such setting.
const QUEUE: &[&str] = &["queue", "queue_name"];

/// Returns the error for an unknown setting.
pub(super) fn setting(given: &Given) -> String {
    if let Some(stray) = given.name.chars().find_map(lookalike) {
        return format!("unknown; the name contains {stray}");
    }

    let name = normalized(&given.name);
    let did_you_mean = |name: &str| {
        Setting::named(name).map(|setting| format!("did you mean {}?", setting.name_at(&given.origin)))
    };
    // The parser passes on a `[section]` as a name without a value.
    let is_section = matches!(given.origin, Origin::File { .. }) && given.value.is_empty();
    let is_list = given.value.starts_with('[');
    let header = if is_section || is_list {
        most_similar(&name, HEADERS.into_iter()).filter(|header| *header != given.name)
    } else {
        None
    };

    let advice = if let Some(header) = header {
        Some(format!("write [[{header}]] above each {header}"))
    } else if let Some(headers) = headers_of(&name) {
        match given.origin {
            Origin::Code => Some("this is a key of a route, a queue or a source, and not a setting".into()),
            _ => Some(format!("in the configuration file, this key belongs below {headers}")),
        }
    } else if is_section && !HEADERS.contains(&name.as_str()) {
        Some(
            "write settings at the top of the file, without a header; the only headers are [[route]], \
             [[queue]] and [[source]]"
                .into(),
        )
    } else if is_among(&name, QUEUE) {
        Some("to send to one queue, set routing_key to its name, and set no exchange".into())
    } else if is_among(&name, &["url", "host", "port", "user", "username", "password", "vhost"]) {
        Some(
            "give the address and login as part of a URL: database_url for PostgreSQL, amqp_url for RabbitMQ"
                .into(),
        )
    } else if is_among(&name, &["log", "log_level"]) {
        Some("set the log level with -v or RUST_LOG".into())
    } else if is_among(&name, &["max_age", "maxage"]) {
        did_you_mean("max_age")
    } else {
        // Names such as `max_delay` resemble `max_age`, but that setting would make events expire.
        let setting_names = SETTINGS.iter().map(|setting| setting.name);
        let similar = || most_similar(&name, setting_names).filter(|known| *known != "max_age");
        synonym(&name, &SETTING_SYNONYMS).or_else(similar).and_then(did_you_mean)
    };
    unknown(advice)
}

/// Returns the error for an unknown key of a route.
pub(super) fn route_key(written: &str) -> String {
    let name = normalized(written);
    if is_among(&name, QUEUE) {
        return unknown(Some(
            "to send to one queue, write exchange = \"\" and routing_key = \"QUEUE\"".into(),
        ));
    }
    if RouteKey::named(&name).is_none() && Source::keys().any(|key| key == name) {
        return unknown(Some("this key belongs below [[source]]".into()));
    }
    let similar = || most_similar(&name, ROUTE_KEYS.iter().map(|key| key.name));
    unknown(synonym(&name, &ROUTE_SYNONYMS).or_else(similar).map(|key| format!("did you mean {key}?")))
}

/// Returns the error for an unknown key of a source.
pub(super) fn source_key(written: &str, origin: &Origin) -> String {
    if Setting::named(written).is_some() {
        return match origin {
            Origin::Code => "this is a setting, and not a key of a source; give it to the builder".into(),
            _ => "put settings above the first [[source]]".into(),
        };
    }

    let name = normalized(written);
    if is_among(&name, QUEUE) {
        let step = match origin {
            Origin::Code => "set routing_key to 'QUEUE'",
            _ => "write routing_key = \"'QUEUE'\"",
        };
        return unknown(Some(format!("to send to one queue, {step}, and set no exchange")));
    }
    if RouteKey::named(&name).is_some() && Source::keys().all(|key| key != name) {
        let location = match origin {
            Origin::Code => "to a route",
            _ => "below [[route]]",
        };
        return unknown(Some(format!("this key belongs {location}")));
    }
    unknown(most_similar(&name, Source::keys()).map(|key| format!("did you mean {key}?")))
}

/// Returns the error for an unknown key of a queue or of a binding, which has the `known` keys.
pub(super) fn queue_key(written: &str, known: &[&'static str]) -> String {
    let name = normalized(written);
    if BINDING_KEYS.contains(&name.as_str()) && !known.contains(&name.as_str()) {
        return unknown(Some(format!(
            "this key belongs into bindings, as in bindings = [{{ {name} = ... }}]"
        )));
    }
    unknown(most_similar(&name, known.iter().copied()).map(|key| format!("did you mean {key}?")))
}

fn unknown(advice: Option<String>) -> String {
    advice.map_or("unknown".into(), |advice| format!("unknown; {advice}"))
}

/// Returns the headers below which a key belongs. Returns `None` for a key that is a setting too.
fn headers_of(name: &str) -> Option<&'static str> {
    if Setting::named(name).is_some() {
        return None;
    }
    let is_route_key = RouteKey::named(name).is_some();
    let is_source_key = Source::keys().any(|key| key == name);
    match (is_route_key, is_source_key) {
        (true, true) => Some("[[route]] or [[source]]"),
        (true, false) => Some("[[route]]"),
        (false, true) => Some("[[source]]"),
        (false, false) => QUEUE_KEYS.contains(&name).then_some("[[queue]]"),
    }
}

/// Converts a flag, a variable or a key into the spelling of the configuration file. The prefix `OUTBOXD_` is removed,
/// because it would make all variables look similar.
pub(super) fn normalized(written: &str) -> String {
    let name = cut(written, SHOWN_CHARS_MAX).trim_start_matches('-').replace('-', "_").to_lowercase();
    name.strip_prefix("outboxd_").unwrap_or(&name).into()
}

fn synonym(name: &str, synonyms: &[(&[&str], &'static str)]) -> Option<&'static str> {
    synonyms.iter().find(|(theirs, _)| is_among(name, theirs)).map(|(_, ours)| *ours)
}

/// Returns the known name that `name` is probably a typo of.
pub(super) fn most_similar(name: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    known
        .map(|known| (strsim::jaro_winkler(name, known), known))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, known)| known)
}
