//! Parses the configuration file into unparsed values with their line numbers. This file does not validate the values.
//!
//! Never display the TOML parser's error itself: it quotes the faulty line, which may hold a password.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use super::Input;
use super::queue::BINDING_KEYS;
use crate::config::Source;
use crate::config::settings::given::{Given, GivenRoute, Origin, Problem, Problems};
use crate::config::settings::stray_chars::lookalike;
use crate::config::settings::{GivenKeys, NewQueue, RouteKey, Setting};
use crate::text::{NOT_EXPANDED, holds_variable};

const MOVE_ABOVE_ROUTES: &str = "put settings above the first [[route]]";
const NOT_TOML: &str = "the file must be TOML, not YAML or JSON: write name = \"value\"";
const ONE_PATTERN: &str =
    "expected one pattern, not a list; write a [[route]] for each type, or match several with *";

/// The maximum number of top-level keys in the file, which is far more than there are settings.
const KEYS_MAX: usize = 200;

pub(super) fn parse(text: &str, path: &str) -> Result<Input, Problems> {
    // The parser would keep the carriage returns of Windows in a text of several lines.
    let text = &text.replace("\r\n", "\n");
    let document =
        DeTable::parse(text).map_err(|error| Problems(vec![syntax_problem(text, path, &error)]))?;
    if document.get_ref().len() > KEYS_MAX {
        let why = format!("has more than {KEYS_MAX} top-level keys; is it outboxd's configuration?");
        return Err(Problems(vec![Problem::new(path.escape_debug(), why)]));
    }

    let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
    let mut file = FileReader { line_ends, path, problems: Vec::new() };
    let mut input = Input::default();
    for (key, value) in file.in_file_order(document.get_ref()) {
        match key.get_ref().as_ref() {
            "route" => input.routes = file.routes(value),
            "source" => input.sources = file.sources(value),
            // A queue's name in place of the tables gets the advice for an unknown setting.
            "queue" if !value.get_ref().is_str() => input.queues = file.queues(value),
            name => input.given.extend(file.entry(key, value, Setting::named(name).is_some(), str::to_owned)),
        }
    }

    if file.problems.is_empty() { Ok(input) } else { Err(Problems::truncated(file.problems)) }
}

fn syntax_problem(text: &str, path: &str, error: &toml::de::Error) -> Problem {
    // `error.message()` is safe to show, because it never quotes the document.
    let Some(span) = error.span() else {
        return Problem::new(path.escape_debug(), error.message());
    };
    let before = text.get(..span.start).unwrap_or(text);
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let line = before.matches('\n').count() + 1;
    let subject = format!("{} line {line} column {column}", path.escape_debug());

    // Check the character at the error's position first, because a valid string earlier in the line may hold another
    // unusual character.
    let at_error = text.get(span.start..).unwrap_or_default().chars().take(1);
    // The parser skips the byte order mark that an application's text may still have, so the mark is not the fault.
    let in_line = text.lines().nth(line - 1).unwrap_or_default().trim_start_matches('\u{feff}');
    match at_error.chain(in_line.chars()).find_map(lookalike) {
        Some(stray) => Problem::new(subject, format!("{}; the line contains {stray}", error.message())),
        None if error.message().contains("duplicate") => {
            let advice = duplicate_advice(text.get(span).unwrap_or_default(), before);
            Problem::new(subject, format!("{}{advice}", error.message()))
        }
        None if is_yaml_or_json(in_line) => Problem::new(subject, format!("{}; {NOT_TOML}", error.message())),
        None if in_line.split_once('=').is_some_and(|(_, value)| holds_variable(value.trim())) => {
            Problem::new(subject, format!("{}; {NOT_EXPANDED}", error.message()))
        }
        None => Problem::new(subject, error.message()),
    }
}

/// Returns whether a line looks like YAML or JSON and not like TOML: it begins with `name:`, `---`, `- ` or a brace.
fn is_yaml_or_json(line: &str) -> bool {
    let name = line.split('=').next().unwrap_or_default().trim_start();
    name.contains(':') || ["---", "- ", "{"].iter().any(|start| name.starts_with(start))
}

/// Returns the advice to append to the error "duplicate key" for this `key`. `before` is the text of the file up to the
/// key.
fn duplicate_advice(key: &str, before: &str) -> String {
    let is_below_header = before.lines().any(|line| line.trim_start().starts_with("[["));
    match key {
        "route" | "source" | "queue" => format!("; {}", two_brackets(key)),
        _ if !is_below_header => String::new(),
        "event_type" | "table" => {
            "; each route needs its own [[route]], and each source its own [[source]]".into()
        }
        "name" => "; each queue needs its own [[queue]]".into(),
        // `exchange` and `routing_key` are both settings and keys of a route. Written below a route, the setting
        // becomes a duplicate key of that route.
        _ if Setting::named(key).is_some() => format!(" in this route; {MOVE_ABOVE_ROUTES}"),
        _ => String::new(),
    }
}

fn two_brackets(name: &str) -> String {
    format!("write [[{name}]], with two pairs of brackets, above each {name}")
}

/// Converts a TOML value to JSON text. `inf`, `nan` and integers beyond 64 bits give invalid JSON, which the parser of
/// `headers` reports later.
fn to_json(value: &DeValue<'_>) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    match value {
        DeValue::String(text) => quoted(text),
        DeValue::Datetime(time) => quoted(&time.to_string()),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => number.to_string(),
            Err(_) => "inf".into(),
        },
        DeValue::Float(number) => number.as_str().trim_start_matches('+').into(),
        DeValue::Boolean(truth) => truth.to_string(),
        DeValue::Array(items) => {
            let items: Vec<_> = items.iter().map(|item| to_json(item.get_ref())).collect();
            format!("[{}]", items.join(", "))
        }
        DeValue::Table(table) => {
            let entries: Vec<_> = table
                .iter()
                .map(|(key, value)| format!("{}: {}", quoted(key.get_ref()), to_json(value.get_ref())))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
    }
}

type SpannedKey<'d> = Spanned<DeString<'d>>;
type SpannedValue<'d> = Spanned<DeValue<'d>>;

/// Returns the tables of a list, each with its place in the file. Returns `None` for anything but a list of tables.
fn tables<'t, 'd>(value: &'t SpannedValue<'d>) -> Option<Vec<(&'t DeTable<'d>, Range<usize>)>> {
    value.get_ref().as_array()?.iter().map(|item| Some((item.get_ref().as_table()?, item.span()))).collect()
}

/// Converts the parsed TOML document into [`Given`] entries, and collects the problems with its structure.
struct FileReader<'d> {
    line_ends: Vec<usize>,
    path: &'d str,
    problems: Vec<Problem>,
}

impl<'d> FileReader<'d> {
    /// Returns a table's entries in the order of the file, so that problems are listed in that order. The parser sorts
    /// the entries by key.
    fn in_file_order<'t>(&self, table: &'t DeTable<'d>) -> Vec<(&'t SpannedKey<'d>, &'t SpannedValue<'d>)> {
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        entries
    }

    fn origin(&self, span: &Range<usize>) -> Origin {
        let line = self.line_ends.partition_point(|end| *end < span.start) + 1;
        Origin::File { path: self.path.into(), line: Some(line) }
    }

    /// Converts one key and its value. Reports a problem if a known key has a table, or has a list although it takes a
    /// single value. An unknown key may have any value, so that its name is reported later.
    fn entry(
        &mut self,
        key: &SpannedKey<'d>,
        value: &SpannedValue<'d>,
        is_known: bool,
        describe_key: impl FnOnce(&str) -> String,
    ) -> Option<Given> {
        let name = key.get_ref();
        let origin = self.origin(&key.span());
        let value = match value.get_ref() {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.to_string(),
            DeValue::Boolean(truth) => truth.to_string(),
            DeValue::Datetime(time) => time.to_string(),
            list @ DeValue::Array(_) if Setting::named(name).is_some_and(Setting::is_list) => to_json(list),
            DeValue::Array(_) | DeValue::Table(_) if is_known => {
                let subject = origin.label(&describe_key(name));
                self.problems.push(Problem::new(subject, "expected a single value, not a list or a table"));
                return None;
            }
            // Only a section has an empty value, so a mistyped list setting keeps its names.
            list @ DeValue::Array(items) if items.iter().all(|item| item.get_ref().is_str()) => to_json(list),
            DeValue::Array(_) | DeValue::Table(_) => String::new(),
        };
        Some(Given::new(name.to_string(), value, origin))
    }

    fn routes(&mut self, value: &SpannedValue<'d>) -> Vec<GivenRoute> {
        let DeValue::Array(tables) = value.get_ref() else {
            self.report_not_a_table("route", value);
            return Vec::new();
        };
        let mut routes = Vec::new();
        for (table, index) in tables.iter().zip(1..) {
            match table.get_ref() {
                DeValue::Table(entries) => routes.push(self.route(index, &table.span(), entries)),
                _ => self.report_not_a_table("route", table),
            }
        }
        routes
    }

    fn route(&mut self, index: usize, span: &Range<usize>, table: &DeTable<'d>) -> GivenRoute {
        let mut entries = Vec::new();
        for (key, value) in self.in_file_order(table) {
            let name: &str = key.get_ref();
            let origin = self.origin(&key.span());
            let is_known = RouteKey::named(name).is_some();
            // Report a misplaced setting here, and not with the route's problems. Commands that use no routes ignore
            // those problems, and would run with the setting's default.
            if !is_known && Setting::named(name).is_some() {
                let why = format!(
                    "this setting is below a [[route]] line, so TOML reads it as part of route {index}; \
                     {MOVE_ABOVE_ROUTES}"
                );
                self.problems.push(Problem::new(origin.label(name), why));
                continue;
            }

            match (name, value.get_ref()) {
                ("headers", headers @ DeValue::Table(_)) => {
                    entries.push(Given::new("headers", to_json(headers), origin));
                }
                ("event_type", DeValue::Array(_)) => {
                    let subject = origin.label(&format!("event_type of route {index}"));
                    self.problems.push(Problem::new(subject, ONE_PATTERN));
                }
                _ => {
                    let describe_key = |name: &str| format!("{name} of route {index}");
                    entries.extend(self.entry(key, value, is_known, describe_key));
                }
            }
        }
        GivenRoute { entries, index, origin: self.origin(span) }
    }

    fn sources(&mut self, value: &SpannedValue<'d>) -> Vec<Source> {
        let DeValue::Array(tables) = value.get_ref() else {
            self.report_not_a_table("source", value);
            return Vec::new();
        };
        let mut sources = Vec::new();
        for table in tables.iter() {
            let DeValue::Table(keys) = table.get_ref() else {
                self.report_not_a_table("source", value);
                return Vec::new();
            };
            let mut entries = Vec::new();
            for (key, value) in self.in_file_order(keys) {
                entries.extend(self.entry(key, value, true, str::to_owned));
            }
            sources.push(Source { entries, origin: self.origin(&table.span()) });
        }
        sources
    }

    fn queues(&mut self, value: &SpannedValue<'d>) -> Vec<NewQueue> {
        let Some(tables) = tables(value) else {
            self.report_not_a_table("queue", value);
            return Vec::new();
        };
        tables.into_iter().zip(1..).map(|((table, span), number)| self.queue(number, &span, table)).collect()
    }

    fn queue(&mut self, number: usize, span: &Range<usize>, table: &DeTable<'d>) -> NewQueue {
        let describe_key = |name: &str| format!("{name} of queue {number}");
        let mut keys = GivenKeys { entries: Vec::new(), origin: self.origin(span) };
        let mut bindings = Vec::new();
        for (key, value) in self.in_file_order(table) {
            let name: &str = key.get_ref();
            let origin = self.origin(&key.span());
            if Setting::named(name).is_some() && !BINDING_KEYS.contains(&name) {
                // Every command must report this, because it would otherwise run with the setting's default.
                let why = "this setting is below a [[queue]] line, so TOML reads it as part of that queue; put \
                    settings above the first line with [[";
                self.problems.push(Problem::new(origin.label(name), why));
            } else if name != "bindings" {
                keys.entries.extend(self.entry(key, value, true, describe_key));
            } else if let Some(tables) = tables(value) {
                for (table, span) in tables {
                    let mut entries = Vec::new();
                    for (key, value) in self.in_file_order(table) {
                        entries.extend(self.entry(key, value, true, describe_key));
                    }
                    bindings.push(GivenKeys { entries, origin: self.origin(&span) });
                }
            } else {
                let why = r#"expected a list of tables, such as [{ exchange = "orders", routing_key = "order.#" }]"#;
                self.problems.push(Problem::new(origin.label(&describe_key(name)), why));
            }
        }
        NewQueue { keys, bindings }
    }

    fn report_not_a_table(&mut self, name: &str, value: &SpannedValue<'d>) {
        let subject = self.origin(&value.span()).label(name);
        let why = match value.get_ref() {
            DeValue::Table(_) => two_brackets(name),
            _ => format!("expected a table, headed [[{name}]]"),
        };
        self.problems.push(Problem::new(subject, why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(problems: &Problems) -> String {
        problems.to_string()
    }

    #[test]
    fn parsed_values_keep_their_text_and_line_number() {
        let text = "# outboxd\n\ndatabase_url = \"postgres://db\"\nbatch_rows = 1_000\nworkers=2.5\nlisten = true\n\
                    when = 2026-01-02\nother = [1]\ninterval = '30s'\n[section]\nx = 1\n";
        let Input { given, routes, .. } = parse(text, "o.toml").unwrap();
        let expected = [
            ("database_url", "postgres://db", 3),
            ("batch_rows", "1000", 4),
            ("workers", "2.5", 5),
            ("listen", "true", 6),
            ("when", "2026-01-02", 7),
            ("other", "", 8),
            ("interval", "30s", 9),
            ("section", "", 10),
        ];
        let found: Vec<_> = given
            .iter()
            .map(|given| match &given.origin {
                Origin::File { path, line: Some(line) } if path == "o.toml" => {
                    (given.name.as_str(), given.value.as_str(), *line)
                }
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(found, expected);
        assert_eq!(routes, []);
    }

    #[test]
    fn routes_keep_their_order_and_lines() {
        let text = "[[route]]\nexchange = \"a\"\nevent_type = \"x\"\n\n[[route]]\nevent_type = \"y\"\n";
        let Input { given, routes, .. } = parse(text, "o.toml").unwrap();
        assert_eq!(given, []);
        let at = |line| Origin::File { path: "o.toml".into(), line: Some(line) };
        let entry = |name: &str, value: &str, line| Given::new(name, value, at(line));
        let expected = [
            GivenRoute {
                entries: vec![entry("exchange", "a", 2), entry("event_type", "x", 3)],
                index: 1,
                origin: at(1),
            },
            GivenRoute { entries: vec![entry("event_type", "y", 6)], index: 2, origin: at(5) },
        ];
        assert_eq!(routes, expected);
        let inline = parse("route = [{event_type = \"x\"}, {event_type = \"y\"}]", "o.toml").unwrap().routes;
        assert_eq!(inline.len(), 2);
        assert_eq!(parse("route = []", "o.toml").unwrap().routes, []);
    }

    #[test]
    fn windows_line_ends_give_the_same_values_and_lines() {
        let text =
            "amqp_password_command = '''\necho \\\n  x'''\n[[route]]\nbody = \"\"\"\n[\n1]\\r\n\"\"\"\n";
        let Input { given, routes, .. } = parse(&text.replace('\n', "\r\n"), "o.toml").unwrap();
        assert_eq!([&given[0].value, &routes[0].entries[0].value], ["echo \\\n  x", "[\n1]\r\n"]);
        assert_eq!((given, routes), parse(text, "o.toml").map(|input| (input.given, input.routes)).unwrap());
    }

    #[test]
    fn a_list_or_table_in_place_of_a_single_value_is_rejected() {
        let text = "batch_rows = [1]\nroute = [1, {event_type = [], exchange = {}, other = []}]\n[interval]\nx = 1\n";
        let expected = "batch_rows in o.toml line 1: expected a single value, not a list or a table\n\
                        route in o.toml line 2: expected a table, headed [[route]]\n\
                        event_type of route 2 in o.toml line 2: expected one pattern, not a list; write a \
                        [[route]] for each type, or match several with *\n\
                        exchange of route 2 in o.toml line 2: expected a single value, not a list or a table\n\
                        interval in o.toml line 3: expected a single value, not a list or a table";
        assert_eq!(shown(&parse(text, "o.toml").unwrap_err()), expected);
        let expected =
            "route in o.toml line 1: write [[route]], with two pairs of brackets, above each route";
        assert_eq!(shown(&parse("[route]\nexchange = \"x\"", "o.toml").unwrap_err()), expected);
    }

    #[test]
    fn syntax_errors_give_the_position_and_never_quote_the_line() {
        let cases = [
            ("amqp_url = \"amqp://u:hunter2@host\n", 1),
            ("amqp_url = amqp://u:hunter2@host\n", 1),
            ("\n\namqp_url: 'amqp://u:hunter2@host'", 3),
            ("x = 1\namqp_url = 'a://u:hunter2@h' 'b'", 2),
            ("a = '1'\namqp_url = \"\\hunter2\"", 2),
            ("hunter2 = 1\nhunter2 = 2", 2),
            ("hunter2 = 1\nhunter2.x = 2", 2),
            ("é = 'hunter2", 1),
            ("[hunter2", 1),
            ("t = 2026-99-99hunter2", 1),
            ("hunter2", 1),
            ("\0", 1),
        ];
        for (text, line) in cases {
            let problems = parse(text, "o.toml").unwrap_err();
            let message = shown(&problems);
            assert!(message.starts_with(&format!("o.toml line {line} column ")), "{message}");
            assert!(!message.contains("hunter2") && !message.contains('\n'), "{message}");
        }
        for (text, stray) in
            [("grace =\u{a0}'5s'", "a no-break space"), ("\ngrace = “5s”", "a typographic quote")]
        {
            assert!(shown(&parse(text, "o.toml").unwrap_err()).ends_with(stray), "{text}");
        }
        let nested = "a = ".to_owned() + &"[".repeat(100_000);
        assert!(parse(&nested, "o.toml").is_err());
        assert!(parse("\u{feff}batch_rows = 5\r\n", "o.toml").is_ok());
        assert!(parse("", "o.toml").is_ok());
    }
}
