//! Collects the given values from flags, environment and files. The library decides which win and whether they are valid.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use outboxd::config::{
    Given, LogFormat, Origin, Problem, Problems, SETTINGS, Setting, exposed_flags, is_ignored_variable,
    is_libpq_variable, origins, read_text,
};

use super::installed::{self, Access};
use super::logging;
use super::secrets::{self, Secrets, why};
use crate::connection_string::may_be_secret;
use crate::diagnosis::Subject;
use crate::settings::{Input, Settings};

/// Collects the given values, and has `build` read them.
///
/// # Errors
/// All problems of all sources at once.
pub(crate) fn read<T>(
    matches: &ArgMatches,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    build: impl FnOnce(&Input) -> Result<T, Problems>,
) -> Result<T, Problems> {
    let gathered = gather(matches, environment);
    gathered.finish(build(&gathered.input))
}

/// The log's format by the environment alone, for a command line that is not understood.
pub(crate) fn log_format(environment: impl IntoIterator<Item = (OsString, OsString)>) -> LogFormat {
    let mut gathered = Gathered::default();
    gathered.add_environment(environment);
    LogFormat::from_given(&gathered.input.given)
}

/// What `check` looks at.
pub(crate) struct Checked {
    /// As much of the configuration as is right.
    pub(crate) subject: Subject,
    /// What is wrong with it.
    pub(crate) problems: Vec<Problem>,
    /// Where the values come from that are not defaults.
    pub(crate) origins: Vec<String>,
    /// The flags that hold a password.
    pub(crate) exposed: Vec<&'static Setting>,
    /// How many routes there are.
    pub(crate) routes: usize,
}

/// The configuration for `check`, which goes on with the valid parts.
pub(crate) fn checked(
    matches: &ArgMatches,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Checked {
    let gathered = gather(matches, environment);
    let Input { given, routes, .. } = &gathered.input;
    Checked {
        subject: Subject::of(&gathered.input, gathered.is_half_read),
        problems: gathered.finish(gathered.input.for_relay()).err().map_or_else(Vec::new, |it| it.0),
        origins: origins(given),
        exposed: exposed_flags(given),
        routes: routes.len(),
    }
}

/// Warns of passwords that everyone on the machine can see.
pub(crate) fn warn_of_passwords(matches: &ArgMatches) {
    let mut gathered = Gathered::default();
    gathered.add_flags(matches);
    for setting in exposed_flags(&gathered.input.given) {
        log::warn!("{}: {}", exposed(setting), hiding(setting));
    }
}

/// What is wrong with a password on the command line.
pub(crate) fn exposed(setting: &Setting) -> String {
    format!("{} holds a password, which everyone on this machine can see (ps)", setting.flag())
}

/// Where to put the password instead.
pub(crate) fn hiding(setting: &Setting) -> String {
    format!("give it as {}, {}, or in the configuration file", setting.variable(), setting.file_variable())
}

#[derive(Default)]
struct Gathered {
    input: Input,
    problems: Vec<Problem>,
    /// Whether a source could not be read.
    is_half_read: bool,
    secrets: Secrets,
    /// libpq's variables that are set and not supported.
    ignored: Vec<String>,
    /// Whether any of libpq's variables is set.
    has_libpq_variable: bool,
    /// The service's files that were read.
    installed: Vec<String>,
    /// One of them that this user may not read.
    denied: Option<Problem>,
}

fn gather(matches: &ArgMatches, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Gathered {
    let mut gathered = Gathered::default();
    gathered.add_flags(matches);
    let variable = gathered.add_environment(environment);
    let flag = matches.get_one::<PathBuf>(CONFIG);
    let file = flag.map(|it| ("--config", it)).or(variable.as_ref().map(|it| (FILE_VARIABLE, it)));
    let names_no_server = gathered.problems.is_empty()
        && !gathered.has_libpq_variable
        && !gathered.secrets.has_url(&gathered.input.given);
    if let Some((given_as, path)) = file {
        gathered.add_file(given_as, path);
        if let Some(store) = installed::store_of(path).filter(|_| names_no_server) {
            gathered.add_store(matches, &store);
        }
    } else if names_no_server && gathered.may_read(installed::FILE) {
        gathered.add_file("the service's file", Path::new(installed::FILE));
        gathered.add_store(matches, installed::STORE);
    }
    let Gathered { secrets, input: Input { given, .. }, problems, .. } = &mut gathered;
    secrets.add_files(matches, given, problems);
    secrets.add_credentials(matches, given, problems);
    // Only now is the log's format known.
    logging::use_format(LogFormat::from_given(&gathered.input.given));
    if !gathered.installed.is_empty() {
        log::info!("using the settings in {}", gathered.installed.join(", "));
    }
    if !gathered.installed.is_empty() && file.is_none() {
        installed::warn_of_variables(is_ours);
    }
    for name in &gathered.ignored {
        log::warn!(variable = name; "{name} is set, and outboxd does not look at it: put the connection settings into DATABASE_URL");
    }
    gathered
}

impl Gathered {
    /// Reports sources that could not be read first. Missing values are then not reported: they may be in those sources.
    fn finish<T>(&self, result: Result<T, Problems>) -> Result<T, Problems> {
        // A command that needs no server, such as `init --print`, works without the service's files.
        let lacks = result.as_ref().is_err_and(|it| it.0.iter().any(Problem::is_missing));
        let denied = self.denied.as_ref().filter(|_| lacks);
        if self.problems.is_empty() && denied.is_none() {
            return result;
        }
        let more = result.err().into_iter().flat_map(|it| it.0).filter(|problem| !problem.is_missing());
        Err(Problems(self.problems.iter().chain(denied).cloned().chain(more).collect()))
    }

    /// Reads the credentials of the required URLs that a packaged unit's file leaves out.
    fn add_store(&mut self, matches: &ArgMatches, store: &str) {
        // A file that is broken may name other servers.
        if self.is_half_read {
            return;
        }
        for setting in secrets::lacking(matches, &self.input.given) {
            let path = format!("{store}{}", setting.name);
            if setting.default.is_none() && self.may_read(&path) {
                match secrets::read(Path::new(&path), setting.name, Origin::Credential) {
                    Ok(entries) => self.input.given.extend(entries),
                    Err(error) => self.problems.push(Problem::new(path, why(&error))),
                }
            }
        }
    }

    /// Whether one of the service's files is there and open to this user. Notes it as read, or as denied.
    fn may_read(&mut self, path: &str) -> bool {
        let access = installed::access(Path::new(path));
        match access {
            Access::Granted => self.installed.push(path.into()),
            Access::Denied if self.denied.is_none() => self.denied = Some(installed::denied(Path::new(path))),
            Access::Denied | Access::Absent => {}
        }
        matches!(access, Access::Granted)
    }

    fn add_flags(&mut self, matches: &ArgMatches) {
        for setting in SETTINGS {
            // An error means that this command has no such flag.
            if let Ok(Some(value)) = matches.try_get_one::<String>(setting.name) {
                self.input.given.push(Given {
                    name: setting.flag(),
                    value: value.clone(),
                    origin: Origin::Flag,
                });
            }
        }
    }

    /// Adds the settings' variables and gives back the path of the configuration file, if the environment has
    /// one.
    fn add_environment(
        &mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Option<PathBuf> {
        let (mut file, mut home, mut passfile) = (None, None, false);
        for (name, value) in variables {
            let name = name.to_string_lossy();
            if is_ignored_variable(&name) && !value.is_empty() {
                self.ignored.push(name.clone().into());
            }
            self.has_libpq_variable |=
                (is_libpq_variable(&name) || is_ignored_variable(&name)) && !value.is_empty();
            passfile |= name == PASSWORD_FILE_VARIABLE && !value.is_empty();
            if self.secrets.take(&name, &value) {
            } else if name == "HOME" {
                home = (!value.is_empty()).then(|| PathBuf::from(value));
            } else if name == FILE_VARIABLE {
                // An empty variable is how a unit file or a container unsets one.
                file = (!value.is_empty()).then(|| value.into());
            } else if is_ours(&name) {
                match value.into_string() {
                    Ok(value) => {
                        self.input.given.push(Given {
                            name: name.into(),
                            value,
                            origin: Origin::Environment,
                        });
                    }
                    Err(_) => {
                        self.is_half_read = true;
                        self.problems.push(Problem::new(name.escape_debug(), "is not UTF-8"));
                    }
                }
            }
        }
        // As psql has it: the file is read if it is there.
        let default = home.and_then(|home| home.join(".pgpass").into_os_string().into_string().ok());
        if let Some(value) = default.filter(|_| !passfile) {
            let name = PASSWORD_FILE_VARIABLE.into();
            self.input.given.push(Given { name, value, origin: Origin::Environment });
        }
        file
    }

    fn add_file(&mut self, given_as: &str, path: &Path) {
        let shown = path.to_string_lossy();
        // A URL in the wrong place may hold a password.
        let shown = if may_be_secret(&shown) { "(hidden)".into() } else { shown };
        let unread = |error| Problem::new(format!("{given_as} {shown:?}"), why(&error));
        let parsed = read_text(path, FILE_MAX)
            .map_err(|error| Problems(vec![unread(error)]))
            .and_then(|text| self.input.add_toml(&text, &shown));
        if let Err(Problems(problems)) = parsed {
            self.is_half_read = true;
            self.problems.extend(problems);
        }
    }
}

/// The id of `--config`.
pub(super) const CONFIG: &str = "config";

/// The variable that names the configuration file.
const FILE_VARIABLE: &str = "OUTBOXD_CONFIG";

/// The variable that names the password file.
const PASSWORD_FILE_VARIABLE: &str = "PGPASSFILE";

/// Whether a variable is a setting's, or claims to be one, or stands for a part of the database's URL.
fn is_ours(name: &str) -> bool {
    name.starts_with("OUTBOXD_")
        || is_libpq_variable(name)
        || SETTINGS.iter().any(|setting| setting.variable() == name)
}

/// Most bytes of a configuration file; this also bounds `--config /dev/zero`.
const FILE_MAX: u64 = 1024 * 1024;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::ffi::OsStringExt;

    use super::*;
    use crate::cli::args;
    use outboxd::config::{Database, TableName};

    fn database(
        matches: &ArgMatches,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Database, Problems> {
        read(matches, variables, |input| Database::from_given(&input.given))
    }

    fn config(
        matches: &ArgMatches,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Settings, Problems> {
        read(matches, variables, Input::for_relay)
    }

    /// A file in the system's folder for temporary ones, removed at the end of the test.
    struct Scratch(PathBuf);

    impl Scratch {
        fn new(name: &str, text: &[u8]) -> Self {
            let path = std::env::temp_dir().join(format!("outboxd-settings-{}-{name}", std::process::id()));
            fs::write(&path, text).unwrap();
            Self(path)
        }

        fn path(&self) -> &str {
            self.0.to_str().unwrap()
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.0);
        }
    }

    fn matches(line: &[&str]) -> ArgMatches {
        args::parse(["outboxd"].iter().chain(line).map(OsString::from)).unwrap().matches
    }

    fn environment(variables: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        let urls = [("DATABASE_URL", "postgres://db/app"), ("AMQP_URL", "amqp://mq")];
        urls.iter().chain(variables).map(|(name, value)| (name.into(), value.into())).collect()
    }

    fn read_config(line: &[&str], variables: &[(&str, &str)]) -> Result<Settings, String> {
        config(&matches(line), environment(variables)).map_err(|problems| problems.to_string())
    }

    #[test]
    fn flags_beat_the_environment_and_that_beats_the_file() {
        let file = Scratch::new("precedence", b"batch_rows = 1\nwindow = 1\nworkers = 1\n");
        let variables =
            [("OUTBOXD_BATCH_ROWS", "2"), ("OUTBOXD_WINDOW", "2"), ("PATH", "/bin"), ("OUTBOX", "x")];
        let config = read_config(&["run", "--config", file.path(), "--batch-rows", "3"], &variables).unwrap();
        assert_eq!((config.batch_rows, config.window, config.workers), (3, 2, 1));
    }

    #[test]
    fn the_file_is_the_one_that_was_named() {
        let (one, two) = (Scratch::new("one", b"workers = 1"), Scratch::new("two", b"workers = 3"));
        let cases = [
            (&["once"][..], &[][..], 2),
            (&["once"], &[("OUTBOXD_CONFIG", "")], 2),
            (&["once"], &[("OUTBOXD_CONFIG", one.path())], 1),
            (&["once", "--config", two.path()], &[("OUTBOXD_CONFIG", "/nowhere")], 3),
            (&["--config", two.path(), "once"], &[("OUTBOXD_CONFIG", one.path())], 3),
        ];
        for (line, variables, workers) in cases {
            assert_eq!(read_config(line, variables).unwrap().workers, workers, "{line:?}");
        }
    }

    #[test]
    fn a_file_that_was_named_must_be_readable() {
        let (latin, large) =
            (Scratch::new("latin", b"\xe9"), Scratch::new("large", &vec![b'#'; 1024 * 1024 + 1]));
        let cases = [
            ("/nowhere/o.toml", "No such file"),
            ("/", "directory"),
            (latin.path(), "UTF-8"),
            (large.path(), "more than 1048576 bytes"),
            ("/dev/zero", "more than 1048576 bytes"),
        ];
        for (path, why) in cases {
            for (line, variables, given_as) in [
                (&["run", "--config", path][..], &[][..], "--config"),
                (&["run"], &[("OUTBOXD_CONFIG", path)], "OUTBOXD_CONFIG"),
            ] {
                let problems = read_config(line, variables).unwrap_err();
                assert!(
                    problems.starts_with(&format!("{given_as} {path:?}: cannot read it: ")),
                    "{problems}"
                );
                assert!(problems.contains(why), "{problems}");
            }
        }
    }

    #[test]
    fn all_sources_report_at_once() {
        let file = Scratch::new("all", b"windw = 1\nworkers = [1]\n");
        let text = read_config(
            &["run", "--config", file.path(), "--interval", "-5s"],
            &[("OUTBOXD_GRACE", "10"), ("OUTBOXD_SHARD", "1")],
        );
        let expected = format!(
            "workers in {} line 2: expected a single value, not a list or a table\n\
             OUTBOXD_SHARD: unknown\n\
             --interval \"-5s\": expected a duration from 10ms to 24h, such as 30s, 500ms or 3m\n\
             OUTBOXD_GRACE \"10\": expected a duration from 1s to 10m, such as 10s",
            file.path()
        );
        assert_eq!(text.unwrap_err(), expected);
    }

    #[test]
    fn what_may_stand_in_an_unread_file_is_not_called_missing() {
        let none = || [(FILE_VARIABLE.into(), "/dev/null".into())];
        let unread = database(&matches(&["init", "--config", "/nowhere"]), none()).unwrap_err();
        assert_eq!(unread.0.len(), 1, "{unread}");
        let missing = database(&matches(&["init"]), none()).unwrap_err();
        assert!(missing.0.iter().all(Problem::is_missing));
        let table = read(&matches(&["init", "--print"]), none(), |input| TableName::from_given(&input.given));
        assert_eq!(table.unwrap().name, "event_outbox");
    }

    #[test]
    fn the_variables_of_psql_stand_for_what_the_url_leaves_out() {
        let read = |variables: &[(&str, &str)]| {
            let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
            database(&matches(&["init"]), variables).map_err(|problems| problems.to_string())
        };
        let used = |database: &Database| -> Vec<(&str, String)> {
            database.fallbacks.iter().map(|it| (it.variable(), it.value().expose().into())).collect()
        };
        let config =
            read(&[("PGHOST", "h"), ("PGUSER", ""), ("HOME", "/home/app"), ("PGSERVICE", "x")]).unwrap();
        assert_eq!(config.url.expose(), "");
        assert_eq!(used(&config), [("PGHOST", "h".into()), ("PGPASSFILE", "/home/app/.pgpass".into())]);
        let config = read(&[("DATABASE_URL", "postgres://h"), ("HOME", "/x"), ("PGPASSFILE", "/y")]).unwrap();
        assert_eq!(used(&config), [("PGPASSFILE", "/y".into())]);
        // Without a host it would be whatever runs on this machine.
        assert!(read(&[("PGDATABASE", "app")]).unwrap_err().starts_with("database_url: missing"));
        assert!(
            read(&[("PGHOST", "h"), ("DATABASE_URL", "")]).unwrap_err().starts_with("DATABASE_URL: is empty")
        );
        let wrong = read(&[("PGHOST", "h"), ("PGPORT", "hunter2")]).unwrap_err();
        assert!(wrong.contains("PGPORT") && !wrong.contains("hunter2"), "{wrong}");
        assert!(read(&[("DATABASE_URL", "postgres:///app"), ("PGHOST", "h")]).is_ok());
    }

    #[test]
    fn variables_must_be_text() {
        let variable = |name: &str| (name.into(), OsString::from_vec(b"hunter2\xff".into()));
        let problems = config(&matches(&["run"]), [variable("AMQP_URL"), variable("HOME")]).unwrap_err();
        assert_eq!(problems.to_string(), "AMQP_URL: is not UTF-8");
        let foreign = environment(&[]).into_iter().chain([variable("HOME")]);
        assert!(config(&matches(&["run"]), foreign).is_ok());
    }

    #[test]
    fn the_event_of_enqueue_is_no_setting() {
        let line =
            ["enqueue", "order.paid", "--exchange", "orders", "--routing-key", "{", "--table", "app.events"];
        let database = database(&matches(&line), environment(&[])).unwrap();
        assert_eq!(database.table.to_string(), "app.events");
    }
}
