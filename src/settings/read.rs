//! Reads all settings and routes into [`Values`], checks that they agree, and words the problems. A problem shows the
//! value unless it may hold a password.

use std::time::Duration;
use std::{fmt, mem};

use super::form::{EXCHANGE, MEDIA_TYPE, PATTERN, Parse, Parsed, ROUTING_KEY, UNROUTABLE};
use super::given::{
    Given, GivenRoute, Problem, SHOWN_MAX, effective, holds_password, is_fallback, is_service_link,
    setting_of,
};
use super::pasted::lookalike;
use super::setting::{RouteKey, Setting};
use super::sources::Password;
use super::table::{ROUTE_KEYS, SETTINGS, read_rows};
use crate::config::{
    Broker, Claim, Database, Fallback, LogFormat, Metrics, OnDead, Retry, Routing, Secret, TableName,
};
use crate::outbox;
use crate::route::{CONTENT_TYPE, Destination, Route, Template, Unroutable};
use crate::text::{cut, may_be_secret};

/// Everything that was read. A command takes the sections that it uses, and reports only their problems.
pub(super) struct Values {
    /// The problems that every command reports: unknown names, and those of the log.
    pub(super) problems: Vec<Problem>,
    pub(super) database: Section<Database>,
    pub(super) table: Section<TableName>,
    pub(super) claim: Section<Claim>,
    pub(super) broker: Section<Broker>,
    pub(super) routing: Section<Routing>,
    pub(super) retry: Section<Retry>,
    pub(super) interval: Section<Duration>,
    pub(super) grace: Section<Duration>,
    pub(super) retention: Section<Option<Duration>>,
    pub(super) listen: Section<bool>,
    pub(super) listen_url: Section<Option<Secret>>,
    pub(super) metrics: Section<Metrics>,
    pub(super) log_format: Section<LogFormat>,
    /// These three end up in their URLs.
    pub(super) database_password: Section<Password>,
    pub(super) amqp_password: Section<Password>,
    pub(super) listen_password: Section<Password>,
}

/// A value and the problems of its settings. It is usable only if there are none.
#[derive(Default)]
pub(super) struct Section<T> {
    value: T,
    problems: Vec<Problem>,
}

impl<T> Section<T> {
    fn new(value: T) -> Self {
        Self { value, problems: Vec::new() }
    }

    /// Puts a setting's value into its field, or keeps its problem.
    pub(super) fn store<V: Clone>(&mut self, read: &Result<V, Problem>, field: fn(&mut T) -> &mut V) {
        match read {
            Ok(value) => *field(&mut self.value) = value.clone(),
            Err(problem) => self.problems.push(problem.clone()),
        }
    }

    /// Returns the value and adds its problems to `all`. A setting that is in two sections is reported once.
    pub(super) fn take(mut self, all: &mut Vec<Problem>) -> T {
        self.problems.retain(|problem| !all.contains(problem));
        all.append(&mut self.problems);
        self.value
    }

    pub(super) fn valid(self) -> Option<T> {
        self.problems.is_empty().then_some(self.value)
    }
}

impl Values {
    pub(super) fn read(given: &[Given], routes: &[GivenRoute]) -> Self {
        let reader = Reader::new(given);
        let mut values = Self::blank();
        let Section { value: routing, problems } = &mut values.routing;
        routing.routes = routes.iter().filter_map(|route| read_route(route, problems)).collect();
        read_rows(&reader, &mut values);
        values.relate(&reader);
        values.attach_sources(&reader);
        values.problems = given.iter().filter_map(unknown_name).collect();
        values.problems.extend_from_slice(&values.log_format.problems);
        values.database.value.fallbacks = reader.fallbacks;
        values
    }

    /// Applies the rules that involve more than one setting.
    fn relate(&mut self, reader: &Reader<'_>) {
        let (claim, retry) = (&mut self.claim.value, &self.retry.value);
        // A relay that listens has no stage 1 to wait for.
        if self.listen.value && !reader.is_given("min_age") {
            claim.min_age = Duration::ZERO;
        }
        if claim.max_age.is_some_and(|max_age| max_age <= claim.min_age) {
            self.claim.problems.extend(reader.conflict("max_age", "must be more than", "min_age"));
        }
        if retry.backoff_base > retry.backoff_max {
            self.retry.problems.extend(reader.conflict("backoff_base", "must be at most", "backoff_max"));
        }
        // As with psql, PGHOST makes the URL optional.
        if !reader.is_given("database_url") && reader.fallbacks.iter().any(|it| it.keyword() == "host") {
            self.database.problems.retain(|problem| !problem.is_missing());
            self.database.value.url = Secret::default().named("the PG* variables");
            if let Err(why) = outbox::check_url("", &reader.fallbacks) {
                self.database.problems.push(Problem::new("PGHOST, in place of database_url", why));
            }
        }
    }

    fn attach_sources(&mut self, reader: &Reader<'_>) {
        let database = mem::take(&mut self.database_password).take(&mut self.database.problems);
        let amqp = mem::take(&mut self.amqp_password).take(&mut self.broker.problems);
        let listen = mem::take(&mut self.listen_password).take(&mut self.listen_url.problems);
        database.attach(&mut self.database.value.url, "database", reader.given);
        amqp.attach(&mut self.broker.value.url, "amqp", reader.given);
        if let Some(url) = &mut self.listen_url.value {
            listen.attach(url, "listen", reader.given);
        }
    }

    /// Empty places for the rows to fill; these are not the defaults. One that stays empty breaks no rule of `relate`.
    fn blank() -> Self {
        let (zero, table) = (Duration::ZERO, TableName { schema: None, name: String::new() });
        let fallback = Destination {
            exchange: String::new(),
            routing_key: Template::default(),
            content_type: CONTENT_TYPE.into(),
            unroutable: Unroutable::default(),
        };
        Self {
            problems: Vec::new(),
            database: Section::new(Database {
                url: Secret::default(),
                fallbacks: Vec::new(),
                table: table.clone(),
                open_timeout: zero,
                claim_max_idle: zero,
                time_zone: None,
            }),
            table: Section::new(table),
            claim: Section::new(Claim {
                batch_rows: 0,
                batch_bytes: 0,
                min_age: zero,
                max_age: None,
                max_failures: 0,
                payload_max: 0,
                on_dead: OnDead::default(),
            }),
            broker: Section::new(Broker {
                url: Secret::default(),
                open_timeout: zero,
                publish_timeout: zero,
                workers: 0,
                window: 0,
                window_bytes: 0,
            }),
            routing: Section::new(Routing { routes: Vec::new(), fallback, payload_max: 0 }),
            retry: Section::new(Retry { max_failures: 0, backoff_base: zero, backoff_max: Duration::MAX }),
            interval: Section::default(),
            grace: Section::default(),
            retention: Section::default(),
            listen: Section::default(),
            listen_url: Section::default(),
            metrics: Section::default(),
            log_format: Section::default(),
            database_password: Section::default(),
            amqp_password: Section::default(),
            listen_password: Section::default(),
        }
    }
}

/// Reads single settings from the given values.
pub(super) struct Reader<'a> {
    given: &'a [Given],
    fallbacks: Vec<Fallback>,
}

impl<'a> Reader<'a> {
    fn new(given: &'a [Given]) -> Self {
        // An empty variable counts as unset: unit files unset them that way.
        let variables = given.iter().filter(|it| is_fallback(it) && !it.value.is_empty());
        let fallbacks = variables.filter_map(|it| Fallback::new(&it.name, Secret::new(&it.value))).collect();
        Self { given, fallbacks }
    }

    /// Parses the value that wins, or else the default.
    pub(super) fn setting<T>(&self, name: &str, parse: Parse<T>) -> Result<T, Problem> {
        let setting = Setting::named(name).ok_or_else(|| Problem::new(name, "unknown"))?;
        let Some(text) = effective(self.given, name).map(|it| it.value.as_str()).or(setting.default) else {
            let also = if name == "database_url" { ", or name the server with PGHOST" } else { "" };
            let (flag, variable) = (setting.flag(), setting.variable());
            let why = format!("missing; give it as {flag} or {variable}, or in the configuration file{also}");
            return Err(Problem::missing(name, why));
        };
        parse(text, &self.fallbacks)
            .and_then(|value| if setting.secret { Ok(value) } else { without_login(text, value) })
            .map_err(|why| malformed(self.describe(setting), why, setting.form))
    }

    fn is_given(&self, name: &str) -> bool {
        effective(self.given, name).is_some()
    }

    fn conflict(&self, name: &str, rule: &str, other: &str) -> Option<Problem> {
        let (setting, other) = (Setting::named(name)?, Setting::named(other)?);
        Some(Problem::new(self.describe(setting), format!("{rule} {}", self.describe(other))))
    }

    /// The setting's value and where it comes from.
    fn describe(&self, setting: &Setting) -> String {
        match effective(self.given, setting.name) {
            Some(given) if setting.secret => given.origin.place(&given.name),
            Some(given) => format!("{} {}", given.origin.place(&given.name), shown(&given.value)),
            None => format!("{} {:?} (the default)", setting.name, setting.default.unwrap_or_default()),
        }
    }
}

/// Reads every key before it gives up, so that all problems are reported.
fn read_route(route: &GivenRoute, problems: &mut Vec<Problem>) -> Option<Route> {
    for entry in route.entries.iter().filter(|entry| RouteKey::named(&entry.name).is_none()) {
        let near = nearest(&entry.name, ROUTE_KEYS.iter().map(|key| key.name));
        problems.push(unknown(route.place(&entry.name, &entry.origin), near));
    }
    let event_type = read_key(route, "event_type", PATTERN.parse, problems);
    let exchange = read_key(route, "exchange", EXCHANGE.parse, problems);
    let routing_key = read_key(route, "routing_key", ROUTING_KEY.parse, problems);
    let content_type = read_key(route, "content_type", MEDIA_TYPE.parse, problems);
    let unroutable = read_key(route, "unroutable", UNROUTABLE.parse, problems);
    let destination = Destination {
        exchange: exchange?,
        routing_key: routing_key?,
        content_type: content_type?,
        unroutable: unroutable?,
    };
    Some(Route { event_type: event_type?, destination })
}

fn read_key<T>(route: &GivenRoute, name: &str, parse: Parse<T>, problems: &mut Vec<Problem>) -> Option<T> {
    let key = RouteKey::named(name)?;
    let entry = route.entries.iter().rfind(|entry| entry.name == name);
    let place = route.place(name, entry.map_or(&route.origin, |entry| &entry.origin));
    let Some(text) = entry.map(|entry| entry.value.as_str()).or(key.default) else {
        problems.push(Problem::missing(place, format!("missing; expected {}", key.form)));
        return None;
    };
    let parsed = parse(text, &[]).and_then(|value| without_login(text, value));
    parsed.map_err(|why| problems.push(malformed(format!("{place} {}", shown(text)), why, key.form))).ok()
}

/// Refuses a URL with a password in a setting that is no secret, because such values appear in logs.
fn without_login<T>(text: &str, value: T) -> Parsed<T> {
    if holds_password(text) {
        return Err(Some("an address with a password belongs in database_url or amqp_url".into()));
    }
    Ok(value)
}

fn unknown_name(given: &Given) -> Option<Problem> {
    if setting_of(given).is_some() || is_fallback(given) || is_service_link(given) || given.is_path() {
        return None;
    }
    if let Some(stray) = given.name.chars().find_map(lookalike) {
        return Some(Problem::new(
            given.origin.place(&given.name),
            format!("unknown; the name holds {stray}"),
        ));
    }
    let near = nearest(&given.name, SETTINGS.iter().map(|setting| setting.name)).and_then(Setting::named);
    Some(unknown(given.origin.place(&given.name), near.map(|setting| setting.spelled(&given.origin))))
}

fn unknown(subject: String, near: Option<impl fmt::Display>) -> Problem {
    match near {
        Some(near) => Problem::new(subject, format!("unknown; did you mean {near}?")),
        None => Problem::new(subject, "unknown"),
    }
}

fn malformed(subject: String, why: Option<String>, form: &str) -> Problem {
    match why {
        Some(why) => Problem::new(subject, format!("{why} (accepted: {form})")),
        None => Problem::new(subject, format!("expected {form}")),
    }
}

/// A value in quotes, on one line. One that looks like a server's address may hold a password and was put
/// under the wrong name, so it stays hidden.
fn shown(value: &str) -> String {
    if may_be_secret(value) { "(hidden)".into() } else { format!("{:?}", cut(value, SHOWN_MAX)) }
}

/// The least similarity (Jaro-Winkler, 0 to 1) that counts as a typo.
const NEAR: f64 = 0.85;

/// The known name that `written` was probably meant to be. The common prefix is left out,
/// or every variable would be near to every other.
fn nearest(written: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let written = cut(written, SHOWN_MAX).trim_start_matches('-').replace('-', "_").to_lowercase();
    let written = written.strip_prefix("outboxd_").unwrap_or(&written);
    known
        .map(|name| (strsim::jaro_winkler(written, name), name))
        .filter(|(similarity, _)| *similarity >= NEAR)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_names_are_recognised() {
        let cases = [
            ("intervall", Some("interval")),
            ("OUTBOXD_BATCH_ROW", Some("batch_rows")),
            ("--batch-rows", Some("batch_rows")),
            ("batch-rows", Some("batch_rows")),
            ("batchrows", Some("batch_rows")),
            ("OUTBOXD_DATABASE_URL", Some("database_url")),
            ("OUTBOXD_AMQP_URI", Some("amqp_url")),
            ("backoff", Some("backoff_max")),
            ("OUTBOXD_", None),
            ("OUTBOXD_FOO", None),
            ("log", None),
            ("", None),
            ("größe", None),
        ];
        for (written, expected) in cases {
            assert_eq!(nearest(written, SETTINGS.iter().map(|setting| setting.name)), expected, "{written}");
        }
    }

    #[test]
    fn shown_values_are_short_and_hold_no_address() {
        let (eighty, more) = ("é".repeat(80), "é".repeat(81));
        let cases = [
            ("5", r#""5""#.to_owned()),
            ("", r#""""#.into()),
            ("a\nb\u{1b}", r#""a\nb\u{1b}""#.into()),
            ("amqp://user:hunter2@host", "(hidden)".into()),
            ("host=db password=hunter2", "(hidden)".into()),
            (&eighty, format!("{eighty:?}")),
            (&more, format!("\"{eighty}...\"")),
        ];
        for (value, expected) in cases {
            assert_eq!(shown(value), expected);
        }
    }
}
