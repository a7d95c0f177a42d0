//! Defines properties that must hold for any input. The property tests and the fuzz targets share them. Each function
//! panics if its property does not hold.

#![allow(missing_docs)]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::config::read::Input;
use crate::config::url::broker::BrokerAddress;
use crate::config::url::database::DatabaseAddress;
use crate::config::{Given, Origin, Problems, Settings};
use crate::confirm::{Ledger, Verdict};
use crate::event::{Event, Headers, Outcome, Payload};
use crate::message;
use crate::publisher::{self, FieldTable};
use crate::route::{Pattern, Template};

/// The password in the test inputs. No message or debug output may contain it.
pub const SECRET: &str = "hunter2";

fn shows_no_secret(what: &str) {
    assert!(!what.contains(SECRET), "{what} reveals the secret");
}

/// Checks that no password appears in a message, whatever text the configuration file has.
pub fn config_file(text: &str) {
    if text.contains(SECRET) {
        return;
    }
    let urls = format!("database_url = \"postgres://u:{SECRET}@h/d\"\namqp_url = \"amqp://u:{SECRET}@h\"\n");
    for text in [text.to_owned(), format!("{urls}{text}"), format!("{text}\n{urls}")] {
        let mut input = Input::default();
        decided(input.add_toml(&text, "o.toml").and_then(|()| input.for_relay()));
    }
}

/// Checks that no password appears in a message, whatever environment variables are set.
pub fn environment(pairs: &[(String, String)]) {
    let given = |name: &str, value: &str| Given::new(name, value, Origin::Environment);
    let mut all = vec![
        given("DATABASE_URL", &format!("postgres://u:{SECRET}@h/d")),
        given("AMQP_URL", &format!("amqp://u:{SECRET}@h/{SECRET}/x")),
    ];
    let others = pairs.iter().filter(|(name, value)| !name.contains(SECRET) && !value.contains(SECRET));
    all.extend(others.map(|(name, value)| given(name, value)));
    decided(Input::new(&all, &[]).for_relay());
}

fn decided(config: Result<Settings, Problems>) {
    match config {
        Ok(config) => shows_no_secret(&format!("{config:?}")),
        Err(problems) => told(&problems),
    }
}

/// Checks that the problems' text is not empty, and contains neither the secret nor control characters other than line
/// ends.
fn told(problems: &Problems) {
    shows_no_secret(&problems.to_string());
    shows_no_secret(&format!("{problems:?}"));
    assert!(!problems.to_string().is_empty());
    assert!(!problems.to_string().chars().any(|c| c.is_control() && c != '\n'), "{problems:?}");
}

/// Parses any text as the broker's URL, and checks that neither the error nor the URL's description reveals the
/// password.
pub fn amqp_url(text: &str) {
    match BrokerAddress::parse(text) {
        Err(problem) => shows_no_secret(&problem),
        Ok(address) => {
            let (described, login) = (publisher::describe_url(text), publisher::login(text));
            if address.password.contains(SECRET) && text.matches(SECRET).count() == 1 {
                shows_no_secret(&described);
                shows_no_secret(&format!("{login:?}"));
            }
            publisher::heartbeat_timeout(text);
        }
    }
}

/// Builds a broker URL from its parts, and checks that parsing the URL gives the same parts.
pub fn amqp_url_of_parts(user: &str, password: &str, port: u16, vhost: &str, heartbeat_s: u16) {
    let encoded = |text: &str| {
        percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
    };
    let (users, passwords, vhosts) = (encoded(user), encoded(password), encoded(vhost));
    let url = format!("amqp://{users}:{passwords}@broker:{port}/{vhosts}?heartbeat={heartbeat_s}");
    let address = BrokerAddress::parse(&url).unwrap();
    // An empty part is parsed as its default.
    let or = |text: &str, default: &str| if text.is_empty() { default.to_owned() } else { text.to_owned() };
    assert_eq!(address.user, or(user, "guest"), "{url}");
    assert_eq!(address.password, or(password, "guest"), "{url}");
    assert_eq!(address.vhost, or(vhost, "/"), "{url}");
    assert_eq!(address.heartbeat_s, heartbeat_s);
    assert_eq!(Vec::from_iter(address.hosts.iter().map(ToString::to_string)), [format!("broker:{port}")]);
}

/// Parses any text as the database's URL, and checks that the error does not reveal the secret.
pub fn database_url(text: &str) {
    if let Err(problem) = DatabaseAddress::parse(text, &[]) {
        shows_no_secret(&problem);
    }
}

/// Checks that a pattern matches the same event types as the reference implementation, and is displayed as it was
/// written.
pub fn pattern(pattern: &str, event_type: &str) {
    let Ok(parsed) = Pattern::parse(pattern) else {
        assert!(pattern.is_empty());
        return;
    };
    assert_eq!(parsed.to_string(), pattern);
    assert_eq!(
        parsed.matches(event_type),
        matches_plainly(pattern, event_type),
        "{pattern:?} {event_type:?}"
    );
}

/// Matches a pattern by dynamic programming over the text's prefixes. This is the reference implementation for
/// [`Pattern::matches`].
fn matches_plainly(pattern: &str, text: &str) -> bool {
    let text: Vec<char> = text.chars().collect();
    let mut reached = vec![false; text.len() + 1];
    reached[0] = true;
    for c in pattern.chars() {
        let before = reached.clone();
        for end in 0..=text.len() {
            reached[end] = match c {
                '*' => before[..=end].contains(&true),
                c => end > 0 && before[end - 1] && text[end - 1] == c,
            };
        }
    }
    reached[text.len()]
}

/// Checks that filling in a template gives the same length and text as replacing its placeholders with plain string
/// operations.
pub fn template(template: &str, event_type: &str, ordering_key: Option<&str>) {
    let Ok(parsed) = Template::parse(template) else { return };
    let (types, keys) = ("{event_type}", "{ordering_key}");
    let (typed, keyed) = (template.matches(types).count(), template.matches(keys).count());
    let Ok(rendered) = parsed.fill(event_type, ordering_key, None) else {
        assert!((keyed > 0 && ordering_key.is_none()) || template.contains("{event_id}"));
        return;
    };
    let key = ordering_key.unwrap_or_default();
    let around = template.len() - typed * types.len() - keyed * keys.len();
    assert_eq!(rendered.len(), around + typed * event_type.len() + keyed * key.len(), "{template:?}");
    let pieces = template.split(types).map(|piece| piece.replace(keys, key));
    assert_eq!(rendered, pieces.collect::<Vec<_>>().join(event_type));
}

/// Uses any text as a row's headers, and checks that they are either rejected as invalid or have the size that
/// `headers_size` computes. `written` returns the size of a table as the AMQP client encodes it.
pub fn headers(json: &str, written: impl Fn(&FieldTable) -> usize) {
    let config = Settings::builder("postgres://u@h/d", "amqp://u@h").build().unwrap();
    let event = Event { headers: Headers::Json(json.into()), ..Event::new(1, "01", "t") };
    match message::Message::of(&event.into(), Payload::Stored(Vec::new()), &config.routing) {
        Ok(message) => {
            let table = publisher::table(&message.headers);
            assert_eq!(message::headers_size(json.into()).unwrap(), written(&table), "{json}");
            assert!(written(&table) < message::FRAME_MAX as usize);
            same_names(&message.headers, &table);
        }
        Err(Outcome::Invalid(reason)) => assert!(!reason.is_empty()),
        Err(other) => panic!("{json} is {other:?}"),
    }
}

fn same_names(headers: &Map<String, Value>, table: &FieldTable) {
    assert!(headers.keys().eq(table.keys()), "{headers:?}");
}

/// One action on a channel: the relay sends a message, or the broker returns, acks or nacks one.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Sent,
    Returned(u8),
    Ack(u8, bool),
    Nack(u8, bool),
}

impl Step {
    /// Converts two arbitrary bytes into a step.
    pub fn of(kind: u8, tag: u8) -> Self {
        match kind % 7 {
            0 | 1 => Self::Sent,
            2 => Self::Returned(tag),
            3 => Self::Ack(tag, false),
            4 => Self::Ack(tag, true),
            5 => Self::Nack(tag, false),
            _ => Self::Nack(tag, true),
        }
    }
}

/// Checks that the ledger gives each message at most one verdict, from the first ack or nack that covers it, and that a
/// returned message is never confirmed. Messages without a verdict must still be in the ledger at the end.
pub fn ledger(steps: impl IntoIterator<Item = Step>) {
    let mut ledger = Ledger::default();
    // This map holds the delivery tag of each unconfirmed message, and whether the broker has returned the message.
    let mut waiting: BTreeMap<u64, bool> = BTreeMap::new();
    let mut last = 0_u64;
    for step in steps {
        match step {
            Step::Sent => {
                last += 1;
                ledger.sent(last);
                waiting.insert(last, false);
            }
            Step::Returned(tag) => {
                ledger.returned(|it| *it == u64::from(tag), "NO_ROUTE");
                waiting.entry(tag.into()).and_modify(|it| *it = true);
            }
            Step::Ack(tag, multiple) | Step::Nack(tag, multiple) => {
                let is_ack = matches!(step, Step::Ack(..));
                let tag = u64::from(tag);
                let verdicts = if is_ack { ledger.ack(tag, multiple) } else { ledger.nack(tag, multiple) };
                let meant = |it: u64| if multiple { it <= tag || tag == 0 } else { it == tag };
                let expected: Vec<u64> = waiting.keys().copied().filter(|it| meant(*it)).collect();
                let told: Vec<u64> = verdicts.iter().map(|(it, _)| *it).collect();
                assert_eq!(told, expected, "{step:?}");
                for (it, verdict) in verdicts {
                    let is_returned = waiting.remove(&it).unwrap();
                    let is_right = match verdict {
                        Verdict::Confirmed(_) => is_ack && !is_returned,
                        Verdict::Returned(_) => is_ack && is_returned,
                        Verdict::Nacked => !is_ack,
                    };
                    assert!(is_right, "{it} by {step:?}");
                }
            }
        }
        assert_eq!((ledger.len(), ledger.is_empty()), (waiting.len(), waiting.is_empty()));
    }
    assert!(ledger.abandon().into_iter().eq(waiting.into_keys()));
}

#[cfg(test)]
mod tests;
