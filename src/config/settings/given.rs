//! Given values: where each comes from, which of several wins, and the type for their problems.

use std::fmt;

use super::setting::Setting;
use super::table::SETTINGS;
use crate::config::is_libpq_variable;
use crate::config::url::names_password;
use crate::error::Kind;
use crate::error::finding::Finding;
use crate::text::cut;

/// Most characters of a name or a value that a problem shows.
pub(crate) const SHOWN_CHARS_MAX: usize = 80;

/// Most problems that are listed.
const PROBLEMS_MAX: usize = 50;

/// One value that was given, under the name that its origin uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Given {
    /// The name as it was written: `--batch-rows`, `OUTBOXD_BATCH_ROWS`, or `batch_rows` in a file and in
    /// code.
    pub name: String,
    /// The value as it was written.
    pub value: String,
    /// Who gave it.
    pub origin: Origin,
}

/// Where a value comes from. An earlier variant wins over a later one; within one origin the last value wins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The application that the relay is part of.
    Code,
    /// The command line.
    Flag,
    /// The environment.
    Environment,
    /// A file that a variable of the environment names: `DATABASE_URL_FILE`.
    VariableFile,
    /// The configuration file.
    File {
        /// Its path, as it was given.
        path: String,
        /// The line, counted from 1, where it is known.
        line: Option<usize>,
    },
    /// A file of the setting's name among systemd's credentials.
    Credential,
}

impl Origin {
    /// Higher wins.
    fn rank(&self) -> u8 {
        match self {
            Self::Code => 4,
            Self::Flag => 3,
            Self::Environment | Self::VariableFile => 2,
            Self::File { .. } => 1,
            Self::Credential => 0,
        }
    }

    /// Names `what` and its place in one line, such as `window in outboxd.toml line 3`.
    pub(crate) fn place(&self, what: &str) -> String {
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

/// One `[[route]]` as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenRoute {
    /// Its keys and their values.
    pub entries: Vec<Given>,
    /// Which route it is, counted from 1.
    pub index: usize,
    /// Where it begins.
    pub origin: Origin,
}

/// One thing that is wrong with the configuration, in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub(crate) finding: Finding,
    missing: bool,
}

impl Problem {
    /// `subject` is where the problem is, as its author knows it; `why` is what is wrong there. Neither may
    /// hold a secret.
    pub fn new(subject: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            finding: Finding::error("configuration", Kind::Configuration, format!("{subject}: {why}")),
            missing: false,
        }
    }

    pub(crate) fn missing(subject: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self { missing: true, ..Self::new(subject, why) }
    }

    /// Whether a required value was not given. It may still be in a source that could not be read.
    pub fn is_missing(&self) -> bool {
        self.missing
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.finding.fmt(f)
    }
}

/// Everything that is wrong with the configuration. Displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// The first of these, and how many more there are.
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
        f.write_str(&Vec::from_iter(self.0.iter().map(Problem::to_string)).join("\n"))
    }
}

impl std::error::Error for Problems {}

/// The given value that wins for this setting.
pub(crate) fn effective<'a>(given: &'a [Given], name: &str) -> Option<&'a Given> {
    let setting = Setting::named(name)?;
    given.iter().filter(|it| setting.name_at(&it.origin) == it.name).max_by_key(|it| it.origin.rank())
}

impl Setting {
    /// Its name at this origin.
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
    /// `key of route 2 in outboxd.toml line 9`.
    pub(crate) fn place(&self, key: &str, origin: &Origin) -> String {
        origin.place(&format!("{key} of route {}", self.index))
    }
}

/// The setting that a value was given for; none when the name means nothing.
pub(crate) fn setting_of(given: &Given) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name_at(&given.origin) == given.name)
}

/// Whether it is a `PG*` variable, which stands for a part of the database's URL.
pub(crate) fn is_fallback(given: &Given) -> bool {
    given.origin == Origin::Environment && is_libpq_variable(&given.name)
}

/// Whether it is one of the variables that Kubernetes sets for a service whose name begins with `outboxd`.
pub(crate) fn is_service_link(Given { name, value, origin }: &Given) -> bool {
    let is_port =
        name.ends_with("_PORT") && matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    let is_numbered = name.split("_PORT_").skip(1).any(|rest| rest.starts_with(char::is_numeric));
    let is_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    *origin == Origin::Environment && (is_port || is_numbered || is_service)
}

/// Whether a text is an address, even an invalid one, with a password in it.
pub(crate) fn holds_password(text: &str) -> bool {
    let login = text.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    login.is_some_and(|(login, _)| login.contains(':')) || names_password(text)
}

/// Where each value that is not a default comes from, in the order of the settings, such as `--workers` or `window in
/// outboxd.toml line 3`; and the `PG*` variables that are set. No value is told.
pub fn origins(given: &[Given]) -> Vec<String> {
    let in_effect = SETTINGS.iter().filter_map(|setting| effective(given, setting.name));
    // The binary always fills in PGPASSFILE, so it says nothing.
    let is_set_fallback = |it: &&Given| is_fallback(it) && it.name != "PGPASSFILE" && !it.value.is_empty();
    in_effect
        .chain(given.iter().filter(is_set_fallback))
        .map(|given| given.origin.place(&given.name))
        .collect()
}

/// The settings whose flags hold a password: everyone on the machine can see that.
pub fn exposed_flags(given: &[Given]) -> Vec<&'static Setting> {
    let flags = given.iter().filter(|it| it.origin == Origin::Flag && holds_password(&it.value));
    flags.filter_map(setting_of).filter(|setting| setting.is_url()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(name: &str, value: &str, origin: Origin) -> Given {
        Given { name: name.into(), value: value.into(), origin }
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
