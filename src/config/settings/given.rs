//! Defines a value as the user gave it, decides which origin wins if a setting is given several times, and defines the
//! problems that validation reports. This file parses no values.

use std::fmt;

use super::setting::Setting;
use super::table::SETTINGS;
use crate::config::is_libpq_variable;
use crate::config::url::names_password;
use crate::error::finding::Finding;
use crate::error::{Error, Kind};
use crate::text::cut;

/// The maximum number of characters of a name or a value that a problem quotes.
pub(crate) const SHOWN_CHARS_MAX: usize = 80;

/// The maximum number of problems that are listed. Further problems are only counted.
const PROBLEMS_MAX: usize = 50;

/// One unparsed value that the user gave, under the name that its origin uses for the setting.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Given {
    /// The name as it was written: `--batch-rows`, `OUTBOXD_BATCH_ROWS`, or `batch_rows` in a file and in
    /// code.
    pub(crate) name: String,
    /// The value as it was written.
    pub(crate) value: String,
    /// The place where the value was given.
    pub(crate) origin: Origin,
    /// The file that a URL was read from, if that file is to be read again before each login.
    pub(crate) file: Option<String>,
}

impl Given {
    pub(crate) fn new(name: impl Into<String>, value: impl Into<String>, origin: Origin) -> Self {
        Self { name: name.into(), value: value.into(), origin, file: None }
    }

    /// Formats the value's origin with its file for a message, such as `AMQP_URL_FILE (/run/secrets/amqp)`.
    pub(crate) fn source(&self) -> String {
        let label = self.origin.label(&self.name);
        match &self.file {
            Some(path) => format!("{label} ({})", path.escape_debug()),
            None => label,
        }
    }
}

/// The value is left out, because it may be a URL with a password, or a route's headers.
impl fmt::Debug for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Given")
            .field("name", &self.name)
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

/// The place where a value was given. If a setting is given in several places, an earlier variant wins over a later
/// one, except that `Environment` and `VariableFile` rank equally. Within one rank, the last value wins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The value was set in the code of the application that embeds the relay.
    Code,
    /// The value was given as a flag on the command line.
    Flag,
    /// The value was given in an environment variable.
    Environment,
    /// The value was read from a file that an environment variable names, such as `DATABASE_URL_FILE`.
    VariableFile,
    /// The value was given in the configuration file.
    File {
        /// The file's path, as the user gave it.
        path: String,
        /// The line number, counted from 1, if it is known.
        line: Option<usize>,
    },
    /// The value was read from a systemd credential that has the setting's name.
    Credential,
}

impl Origin {
    /// Returns the origin's precedence. A value with a higher rank overrides a value with a lower rank.
    fn rank(&self) -> u8 {
        match self {
            Self::Code => 4,
            Self::Flag => 3,
            Self::Environment | Self::VariableFile => 2,
            Self::File { .. } => 1,
            Self::Credential => 0,
        }
    }

    /// Formats a name together with this origin for a message, such as `window in outboxd.toml line 3`.
    pub(crate) fn label(&self, what: &str) -> String {
        let what = cut(what, SHOWN_CHARS_MAX);
        let what = what.escape_debug();
        match self {
            Self::Code | Self::Flag | Self::Environment | Self::VariableFile => what.to_string(),
            Self::Credential => format!("the credential {what}"),
            Self::File { path, line: Some(line) } => format!("{what} in {} line {line}", path.escape_debug()),
            Self::File { path, line: None } => format!("{what} in {}", path.escape_debug()),
        }
    }
}

/// One `[[route]]` as the user gave it, with its values not yet parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GivenRoute {
    /// The route's keys with their values.
    pub(crate) entries: Vec<Given>,
    /// The route's position among the routes, counted from 1.
    pub(crate) index: usize,
    /// The place where the route begins.
    pub(crate) origin: Origin,
}

/// One error in the configuration. It is displayed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub(crate) finding: Finding,
    missing: bool,
}

impl Problem {
    /// Creates a problem. `subject` names the setting or the place as the user wrote it, and `why` says what is wrong
    /// there. Neither may contain a secret.
    pub fn new(subject: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            finding: Finding::error("configuration", Kind::Configuration, format!("{subject}: {why}")),
            missing: false,
        }
    }

    pub(crate) fn missing(subject: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self { missing: true, ..Self::new(subject, why) }
    }

    /// Returns whether the problem is that a required value was not given. The value may still be in a file that could
    /// not be read.
    pub fn is_missing(&self) -> bool {
        self.missing
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.finding.fmt(f)
    }
}

/// The errors in the configuration. They are displayed one per line.
#[derive(Clone, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Keeps the first [`PROBLEMS_MAX`] problems, and replaces the others with one line that gives their number.
    pub(crate) fn truncated(mut problems: Vec<Problem>) -> Self {
        if problems.len() > PROBLEMS_MAX {
            let more = problems.drain(PROBLEMS_MAX..).count();
            problems.push(Problem::new("errors that are not shown", more));
        }
        Self(problems)
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> = self.0.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// `main` and `unwrap` show an error through `Debug`, so this prints the same text as `Display`.
impl fmt::Debug for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Problems {}

/// The error has the kind [`Kind::Configuration`], and lists the problems in one line.
impl From<Problems> for Error {
    fn from(problems: Problems) -> Self {
        let texts: Vec<_> = problems.0.iter().map(Problem::to_string).collect();
        Self::new(Kind::Configuration, texts.join("; "))
    }
}

/// Returns the value that takes effect for the named setting: the last one from the origin with the highest rank.
pub(crate) fn effective<'a>(given: &'a [Given], name: &str) -> Option<&'a Given> {
    let setting = Setting::named(name)?;
    given
        .iter()
        .filter(|entry| setting.name_at(&entry.origin) == entry.name)
        .max_by_key(|entry| entry.origin.rank())
}

impl Setting {
    /// Returns the name that the setting has at this origin: its flag, its variable or its key.
    pub(crate) fn name_at(&self, origin: &Origin) -> String {
        match origin {
            Origin::Flag => self.flag(),
            Origin::Environment => self.variable(),
            Origin::VariableFile => self.file_variable(),
            Origin::Code | Origin::File { .. } | Origin::Credential => self.name.into(),
        }
    }
}

impl GivenRoute {
    /// Formats a key of this route for a message, such as `key of route 2 in outboxd.toml line 9`.
    pub(crate) fn label(&self, key: &str, origin: &Origin) -> String {
        origin.label(&format!("{key} of route {}", self.index))
    }
}

/// Returns the setting that a value was given for, or `None` if no setting has that name.
pub(crate) fn setting_of(given: &Given) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name_at(&given.origin) == given.name)
}

/// Returns whether the value is a `PG*` variable, which supplies a parameter that the database's URL omits.
pub(crate) fn is_fallback(given: &Given) -> bool {
    given.origin == Origin::Environment && is_libpq_variable(&given.name)
}

/// Returns whether the value is one of the variables that Kubernetes sets for a service whose name begins with
/// `outboxd`. These variables begin with `OUTBOXD_`, but are not mistyped settings.
pub(crate) fn is_service_link(Given { name, value, origin, .. }: &Given) -> bool {
    let is_port =
        name.ends_with("_PORT") && matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    let is_numbered = name.split("_PORT_").skip(1).any(|rest| rest.starts_with(char::is_numeric));
    let is_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    *origin == Origin::Environment && (is_port || is_numbered || is_service)
}

/// Returns whether a text is a URL or a connection string that contains a password, even if the text is otherwise
/// invalid.
pub(crate) fn holds_password(text: &str) -> bool {
    let login = text.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    login.is_some_and(|(login, _)| login.contains(':')) || names_password(text)
}

/// Lists the origin of each setting that was given, such as `--workers` or `window in outboxd.toml line 3`, followed by
/// the `PG*` variables that are set. The list contains no values.
pub(crate) fn origins(given: &[Given]) -> Vec<String> {
    let in_effect = SETTINGS.iter().filter_map(|setting| effective(given, setting.name));
    // PGPASSFILE is left out, because the binary always sets it, whether or not the user did.
    let is_set_fallback =
        |entry: &&Given| is_fallback(entry) && entry.name != "PGPASSFILE" && !entry.value.is_empty();
    in_effect
        .chain(given.iter().filter(is_set_fallback))
        .map(|given| given.origin.label(&given.name))
        .collect()
}

/// Returns the URL settings that were given as flags with a password. Every user of the machine can read a process's
/// command line.
pub(crate) fn exposed_flags(given: &[Given]) -> Vec<&'static Setting> {
    let flags = given.iter().filter(|entry| entry.origin == Origin::Flag && holds_password(&entry.value));
    flags.filter_map(setting_of).filter(|setting| setting.is_url()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(name: &str, value: &str, origin: Origin) -> Given {
        Given::new(name, value, origin)
    }

    #[test]
    fn origins_lists_the_winning_origin_of_each_setting_without_its_value() {
        let file = Origin::File { path: "o.toml".into(), line: Some(3) };
        let all = [
            given("OUTBOXD_WORKERS", "2", Origin::Environment),
            given("--workers", "3", Origin::Flag),
            given("window", "4", file.clone()),
            given("amqp_url", "secret", file),
            given("amqp_url", "secret", Origin::Credential),
            given("database_url", "secret", Origin::Credential),
            given("PGUSER", "app", Origin::Environment),
            given("PGPORT", "", Origin::Environment),
            given("PGPASSFILE", "/home/app/.pgpass", Origin::Environment),
        ];
        let expected = [
            "the credential database_url",
            "amqp_url in o.toml line 3",
            "--workers",
            "window in o.toml line 3",
            "PGUSER",
        ];
        assert_eq!(origins(&all), expected);
    }

    #[test]
    fn a_password_in_a_flag_is_detected_in_every_url_form() {
        for (value, expected) in [
            ("postgres://u:p@h/d", true),
            ("postgres://u:p@h:x/d", true),
            ("amqp://u:a@b@h", true),
            ("host=h password=p", true),
            ("Host=h;Pwd = p", true),
            ("postgres://h/d?password=p", true),
            ("postgres://u@h:5432/d", false),
            ("postgres://h:5432/d", false),
            ("host=h user=u", false),
            ("", false),
        ] {
            assert_eq!(holds_password(value), expected, "{value}");
            let flags = exposed_flags(&[given("--database-url", value, Origin::Flag)]);
            assert_eq!(flags.len(), usize::from(expected), "{value}");
        }
        let elsewhere = given("DATABASE_URL", "postgres://u:p@h", Origin::Environment);
        assert!(exposed_flags(&[elsewhere, given("--table", "a:b@c", Origin::Flag)]).is_empty());
    }
}
