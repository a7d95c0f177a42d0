//! Validates the `[[queue]]` tables. This file opens no file that they name.

use std::time::{Duration, UNIX_EPOCH};

use super::{display_value, malformed, reject_password, unknown};
use crate::config::queue::{Binding, Queue};
use crate::config::settings::form::{
    EXCHANGE, FILE, Form, Parsed, SWITCH, parse_duration_in_range, parse_time,
};
use crate::config::settings::given::{Given, Origin, Problem};
use crate::config::settings::stray_chars::parse_bare;
use crate::config::settings::{GivenKeys, NewQueue};
use crate::message::SHORT_STRING_MAX;
use crate::route::{Declare, RouteTable, topic};
use crate::text::holds_variable;

pub(super) const QUEUE_KEYS: [&str; 8] =
    ["name", "bindings", "consumer", "inbox_url_file", "max_wait", "dead_letters", "parallel", "declare"];
pub(super) const BINDING_KEYS: [&str; 3] = ["exchange", "routing_key", "since"];

const NAME: Form<String> = Form::new("NAME", "a name of 1 to 255 bytes", |text, _| name(text)?.ok_or(None));

const OPTIONAL_NAME: Form<Option<String>> =
    Form::new("NAME", r#"a name of at most 255 bytes, or "" for none"#, |text, _| name(text));

const MAX_WAIT: Form<Duration> = Form::new("TIME", "a duration from 1s to 30d, such as 5m", |text, _| {
    parse_duration_in_range(text, "1s", "30d")
});

const BINDING_KEY: Form<String> =
    Form::new("KEY", "words with dots between them, where * is one word and # any number", |text, _| {
        // RabbitMQ takes such a word literally, so the binding would silently get no event.
        let is_mixed = |word: &str| word.len() > 1 && word.contains(['*', '#']) || word.contains('{');
        if topic::words(text).any(is_mixed) {
            return Err(Some("a wildcard must be a whole word, and a binding has no placeholders".into()));
        }
        // A fanout exchange ignores the key, so with the usual empty one no event would be expected.
        name(text)?.ok_or(Some("the key is empty; for a fanout exchange, write \"#\"".into()))
    });

/// A period such as `2h` would move on, and so hide a loss.
const SINCE: Form<f64> =
    Form::new("TIME", "a fixed time with its zone, such as 2026-01-31T12:00:00Z", |text, _| {
        let since = parse_time(text).and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(since.ok_or(None)?.as_secs_f64())
    });

/// Parses a name, which is `None` if it is empty. RabbitMQ strips line ends when it declares a name, but not when it
/// routes.
fn name(text: &str) -> Parsed<Option<String>> {
    let is_valid =
        text.len() <= SHORT_STRING_MAX && !text.contains(char::is_control) && !holds_variable(text);
    parse_bare(text, |text| is_valid.then(|| (!text.is_empty()).then(|| text.into())))
}

/// Returns the valid queues, and adds the problems of the others to `problems`.
pub(super) fn read_queues(
    given: &[NewQueue],
    routing: &RouteTable,
    problems: &mut Vec<Problem>,
) -> Vec<Queue> {
    let mut queues = Vec::new();
    for (given, number) in given.iter().zip(1..) {
        let mut keys =
            KeyReader { keys: &given.keys, place: format!("queue {number}"), problems: Vec::new() };
        let queue = read_queue(&mut keys, &given.bindings);
        if keys.problems.is_empty() {
            if let Some((key, why)) = conflict(&queue, &queues, routing) {
                keys.report(key, why);
            }
        }
        if keys.problems.is_empty() {
            queues.push(queue);
        }
        problems.append(&mut keys.problems);
    }
    queues
}

fn read_queue(keys: &mut KeyReader<'_>, given_bindings: &[GivenKeys]) -> Queue {
    keys.report_unknown(&QUEUE_KEYS);
    let name = keys.required("name", &NAME).unwrap_or_default();
    let mut bindings = Vec::new();
    for (binding, number) in given_bindings.iter().zip(1..) {
        let place = format!("binding {number} of {}", keys.place);
        let mut of_binding = KeyReader { keys: binding, place, problems: Vec::new() };
        bindings.push(read_binding(&mut of_binding, &name));
        keys.problems.append(&mut of_binding.problems);
    }
    if bindings.iter().all(|binding| !binding.exchange.is_empty()) {
        bindings.push(Binding { routing_key: name.clone(), ..Binding::default() });
    }

    let consumer = keys.optional("consumer", &OPTIONAL_NAME).unwrap_or(Some(name.clone()));
    let inbox_url_file = keys.optional("inbox_url_file", &FILE).flatten();
    let max_wait = keys.optional("max_wait", &MAX_WAIT);
    let dead_letters = keys.optional("dead_letters", &OPTIONAL_NAME);
    let is_parallel = keys.optional("parallel", &SWITCH).unwrap_or(false);
    let is_ours = keys.optional("declare", &SWITCH).unwrap_or(true);
    let dead_letters = dead_letters.unwrap_or(is_ours.then(|| format!("{name}.dead")));
    Queue { name, bindings, consumer, inbox_url_file, max_wait, dead_letters, is_parallel, is_ours }
}

fn read_binding(keys: &mut KeyReader<'_>, queue: &str) -> Binding {
    keys.report_unknown(&BINDING_KEYS);
    let since = keys.optional("since", &SINCE);
    let Some(exchange) = keys.required("exchange", &EXCHANGE) else { return Binding::default() };
    if holds_variable(&exchange) {
        keys.report("exchange", crate::text::NOT_EXPANDED);
    }
    if !exchange.is_empty() {
        let routing_key = keys.required("routing_key", &BINDING_KEY).unwrap_or_default();
        return Binding { exchange, routing_key, since };
    }

    if keys.keys.get("routing_key").is_some_and(|key| key.value != queue) {
        keys.report(
            "routing_key",
            "the default exchange delivers only by the queue's name, so leave this key out",
        );
    }
    Binding { exchange, routing_key: queue.into(), since }
}

/// Returns a key of `queue` that contradicts another of its keys, an `earlier` queue or a route, and the reason.
fn conflict(queue: &Queue, earlier: &[Queue], routing: &RouteTable) -> Option<(&'static str, &'static str)> {
    let is_dead_letters =
        |of: &Queue, other: &Queue| other.is_ours && of.dead_letters.as_ref() == Some(&other.name);
    let shares_consumer = |other: &Queue| queue.consumer.is_some() && other.consumer == queue.consumer;
    let ignores_key = |binding: &Binding| {
        routing.declared().any(|(name, kind)| {
            name == binding.exchange && matches!(kind, Declare::Fanout | Declare::Headers)
        })
    };
    if queue.is_ours
        && queue.bindings.iter().any(|binding| binding.routing_key != "#" && ignores_key(binding))
    {
        Some((
            "bindings",
            "a fanout or headers exchange ignores the routing key, so write \"#\" to get all its events; for a \
             binding by headers, set declare = false",
        ))
    } else if earlier.iter().any(|other| other.name == queue.name) {
        Some(("name", "an earlier queue has this name; give that queue all the bindings"))
    } else if queue.dead_letters.as_ref().is_some_and(|name| name.len() > SHORT_STRING_MAX) {
        Some((
            "dead_letters",
            "the queue's name is too long to get the ending .dead; name its dead-letter queue",
        ))
    } else if queue.dead_letters.as_ref() == Some(&queue.name) {
        Some(("dead_letters", "a queue cannot be its own dead-letter queue"))
    } else if earlier.iter().any(|other| is_dead_letters(queue, other) || is_dead_letters(other, queue)) {
        Some((
            "name",
            "a dead-letter queue has other arguments than a [[queue]]; give that [[queue]] declare = false",
        ))
    } else if queue.consumer.is_none() && (queue.inbox_url_file.is_some() || queue.max_wait.is_some()) {
        Some(("consumer", "without an inbox, inbox_url_file and max_wait have no effect; leave them out"))
    } else if earlier
        .iter()
        .any(|other| shares_consumer(other) && other.inbox_url_file != queue.inbox_url_file)
    {
        Some(("inbox_url_file", "an earlier queue of this consumer has another inbox; give both the same"))
    } else {
        None
    }
}

/// Parses the keys of a queue or a binding, and collects their problems.
struct KeyReader<'a> {
    keys: &'a GivenKeys,
    /// Names the queue or the binding in a problem, as in `binding 1 of queue 2`.
    place: String,
    problems: Vec<Problem>,
}

impl KeyReader<'_> {
    fn label(&self, key: &str) -> String {
        let origin: &Origin = self.keys.get(key).map_or(&self.keys.origin, |entry| &entry.origin);
        origin.label(&format!("{key} of {}", self.place))
    }

    fn report(&mut self, key: &str, why: &str) {
        self.problems.push(Problem::new(self.label(key), why));
    }

    fn report_unknown(&mut self, known: &[&'static str]) {
        for Given { name, .. } in
            self.keys.entries.iter().filter(|entry| !known.contains(&entry.name.as_str()))
        {
            self.report(name, &unknown::queue_key(name, known));
        }
    }

    /// Returns `None` if the key is not given, or is invalid.
    fn optional<T>(&mut self, key: &str, form: &Form<T>) -> Option<T> {
        let text = &self.keys.get(key)?.value;
        match (form.parse)(text, &[]).and_then(|value| reject_password(text, value)) {
            Ok(value) => Some(value),
            Err(why) => {
                let subject = format!("{} {}", self.label(key), display_value(text));
                self.problems.push(malformed(subject, text, why, form.expected));
                None
            }
        }
    }

    fn required<T>(&mut self, key: &str, form: &Form<T>) -> Option<T> {
        if self.keys.get(key).is_none() {
            self.problems
                .push(Problem::missing(self.label(key), format!("missing; expected {}", form.expected)));
        }
        self.optional(key, form)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::config::read::Input;

    fn read(text: &str) -> Result<Vec<Queue>, String> {
        let mut input = Input::default();
        input.add_toml(text, "o.toml").map_err(|problems| problems.to_string())?;
        input.read().only(&["queue"]).map(|settings| settings.queues).map_err(|problems| problems.to_string())
    }

    #[test]
    fn a_queue_in_rust_equals_the_same_queue_in_toml() {
        let text =
            "[[queue]]\nname = 'mailer'\nconsumer = 'mail'\ninbox_url_file = '/run/url'\nmax_wait = '1m'
            dead_letters = ''\nparallel = true\ndeclare = false
            bindings = [{ exchange = 'orders', routing_key = 'order.#' },
                { exchange = '', since = 1970-01-01T02:00:00+01:00 }]";
        let queue = NewQueue::new("mailer")
            .consumer("mail")
            .inbox_url_file("/run/url")
            .max_wait(Duration::from_secs(60))
            .dead_letters("")
            .parallel(true)
            .declare(false)
            .binding("orders", "order.#")
            .binding_since("", "mailer", SystemTime::UNIX_EPOCH + Duration::from_secs(3600));
        let in_rust = read_queues(&[queue], &crate::Settings::defaults().routing, &mut Vec::new());
        assert_eq!(format!("{:?}", read(text).unwrap()), format!("{in_rust:?}"));
        assert_eq!(in_rust[0].bindings[1].since, Some(3600.0));
    }

    #[test]
    fn only_a_queue_that_outboxd_declares_has_dead_letters_by_default() {
        let queues = read("[[queue]]\nname = 'a'\n[[queue]]\nname = 'b'\ndeclare = false").unwrap();
        assert_eq!(
            [queues[0].dead_letters.as_deref(), queues[1].dead_letters.as_deref()],
            [Some("a.dead"), None]
        );
        assert_eq!(queues[1].consumer.as_deref(), Some("b"));
    }

    #[test]
    fn each_problem_names_its_key_and_its_line() {
        let bound = |keys: &str| format!("name = 'a'\nbindings = [\n{{ {keys} }}]");
        for (keys, expected) in [
            ("consumer = 'a'".into(), "name of queue 1 in o.toml line 1: missing"),
            ("name = ''".into(), "name of queue 1 in o.toml line 2 \"\": expected a name"),
            ("name = '${QUEUE}'".into(), "variable"),
            ("name = 'a'\nmax_wiat = '1m'".into(), "line 3: unknown; did you mean max_wait?"),
            ("name = 'a'\nexchange = 'orders'".into(), "belongs into bindings"),
            (
                "name = 'a'\nretention = '1d'".into(),
                "retention in o.toml line 3: this setting is below a [[queue]]",
            ),
            (
                "name = 'a'\nbindings = 'orders'".into(),
                "bindings of queue 1 in o.toml line 3: expected a list",
            ),
            ("name = 'a'\ninbox_url_file = 'postgres://u:hunter2@h/d'".into(), "line 3 (hidden)"),
            ("name = 'a'\ndead_letters = 'a'".into(), "its own dead-letter queue"),
            ("name = 'a'\nconsumer = ''\nmax_wait = '1m'".into(), "have no effect"),
            (
                "name = 'a'\n[[queue]]\nname = 'a'".into(),
                "name of queue 2 in o.toml line 4: an earlier queue",
            ),
            ("name = 'a'\n[[queue]]\nname = 'a.dead'".into(), "declare = false"),
            (
                "name = 'a'\n[[queue]]\nname = 'b'\nconsumer = 'a'\ninbox_url_file = 'f'".into(),
                "another inbox",
            ),
            (bound("exchange = 'x'"), "routing_key of binding 1 of queue 1 in o.toml line 4: missing"),
            (bound("exchange = 'x', routing_key = 'order*'"), "a wildcard must be a whole word"),
            (bound("exchange = 'x', routing_key = ''"), "for a fanout exchange"),
            (
                bound("exchange = 'x', routing_key = 'a'")
                    + "\n[[route]]\nevent_type = '*'\nexchange = 'x'\ndeclare = 'fanout'",
                "ignores the routing key",
            ),
            (bound("exchange = '', routing_key = '#'"), "only by the queue's name"),
            (bound("exchange = '', since = '2h'"), "expected a fixed time"),
            (bound("exchange = '', since = 2026-01-31T12:00:00"), "with its zone"),
        ] {
            let problems = read(&format!("[[queue]]\n{keys}")).unwrap_err();
            assert!(problems.contains(expected) && !problems.contains("hunter2"), "{keys}: {problems}");
        }
    }
}
