//! Collects the values of settings from flags, environment variables and files. The `config` module decides which value
//! takes precedence, and whether it is valid.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command};

use super::config_file;
use super::empty_variables;
use super::environment::{Environment, variable};
use super::ignored_file::{self, may_change_sql, may_hold_settings};
use super::installed::{self, ETC, Service};
use super::invocation::{self, Process};
use super::logging;
use super::mangled;
use super::secrets::{self, why};
use super::unit_variables::{self, OwnSettings};
use crate::config::environment::{home_files, home_root_in_use};
use crate::config::read::Input;
use crate::config::{
    Given, LogFormat, Origin, Problem, Problems, SETTINGS, Setting, exposed_flags, is_ignored_variable,
    is_libpq_variable, suggests_own_database,
};
use crate::error::finding::Finding;
use crate::shell::{INVOCATION, Invocation};

/// Returns the log format that the environment sets. It is used when the command line cannot be parsed.
pub(crate) fn log_format(environment: &Environment) -> LogFormat {
    let mut gathered = Gathered::default();
    gathered.add_environment(environment);
    gathered.input.read().settings.log_format
}

/// Returns the settings that are given as flags.
fn flags(matches: &ArgMatches) -> Vec<Given> {
    let given = |setting: &Setting| {
        // A debug build returns an error if this command has no such flag.
        let value = matches.try_get_one::<String>(setting.name).ok()??.clone();
        Some(Given::new(setting.flag(), value, Origin::Flag))
    };
    SETTINGS.iter().filter_map(given).collect()
}

/// Returns a warning for each flag whose value contains a password.
pub(super) fn exposed_passwords(matches: &ArgMatches) -> Vec<Finding> {
    let warning = |setting: &Setting| {
        let text =
            format!("{} holds a password, which everyone on this machine can see (ps)", setting.flag());
        let direct = setting.variable();
        let file = setting.file_variable();
        Finding::warning(
            "command_line",
            text,
            format!("give it as {direct}, {file}, or in the configuration file"),
        )
    };
    exposed_flags(&flags(matches)).into_iter().map(warning).collect()
}

/// The values collected from flags, environment variables and files, before they are validated.
#[derive(Default)]
pub(super) struct Gathered {
    /// The folder of the package's settings.
    etc: PathBuf,
    pub(super) input: Input,
    problems: Vec<Problem>,
    /// This is true if the configuration file or an environment variable could not be read, so that `input` is
    /// incomplete.
    pub(super) is_half_read: bool,
    /// The packaged service whose settings this command uses.
    service: Option<Service>,
    /// The paths of the packaged service's files that were read without being named.
    installed: Vec<PathBuf>,
    /// The error for the first file of the packaged service that this user may not read.
    denied: Option<Problem>,
}

/// Collects the values of all settings. From then on, suggested commands are written so that they find the same values.
pub(super) fn gather(command: &str, matches: &ArgMatches, environment: &Environment) -> Gathered {
    let mut gathered = collect(Path::new(ETC), command, matches, environment);
    gathered.input.given.extend(home_files());
    INVOCATION.get_or_init(|| gathered.invocation(matches, environment));
    gathered
}

fn collect(etc: &Path, command: &str, matches: &ArgMatches, environment: &Environment) -> Gathered {
    let program = super::command();
    let command = program.find_subcommand(command).unwrap_or(&program);
    let mut gathered = Gathered { etc: etc.into(), ..Gathered::default() };
    gathered.input.given = flags(matches);
    gathered.add_environment(environment);

    let names =
        || environment.iter().filter(|(_, value)| !value.is_empty()).filter_map(|(name, _)| name.to_str());
    let variable = variable(environment, config_file::VARIABLE).map(PathBuf::from);
    let flag = matches.get_one::<PathBuf>(config_file::FLAG);
    let file = match flag {
        Some(path) => Some(("--config", path)),
        None => variable.as_ref().map(|path| (config_file::VARIABLE, path)),
    };
    let names_no_server = gathered.problems.is_empty()
        && !names().any(suggests_own_database)
        && !secrets::has_url(environment, &gathered.input.given);
    if let Some((given_as, path)) = file {
        if names_no_server {
            gathered.service = Service::of_file(etc, path);
        }
        gathered.add_named_file(given_as, path, environment);
    } else if names_no_server && gathered.try_service_file(&Service::Main.file(etc)) {
        gathered.service = Some(Service::Main);
        gathered.add_file("the service's file", &Service::Main.file(etc), &Service::Main.file(etc));
    }
    gathered.add_urls_of_service(command);

    let only_prints = command.get_name() == "init" && matches.get_flag("print");
    if uses_outbox(command, matches) {
        if file.is_none() {
            let matters = |file: &Path| {
                if only_prints {
                    may_change_sql(file, &gathered.input.given)
                } else {
                    may_hold_settings(file)
                }
            };
            gathered.problems.extend(ignored_file::find(etc, names_no_server, matters));
        }
        gathered.problems.extend(mangled::find(&gathered.input));
    }
    gathered.problems.extend(secrets::add(command, environment, &mut gathered.input.given));
    let empty =
        empty_variables::find(command, matches, environment, &gathered.input.given, &gathered.installed);
    gathered.problems.extend(empty);

    // The log format can be set only here, because any of the inputs above may contain it.
    logging::use_format(gathered.input.read().settings.log_format);
    if !gathered.installed.is_empty() {
        let paths: Vec<_> = gathered.installed.iter().map(|path| path.to_string_lossy()).collect();
        log::info!("using the settings in {}", paths.join(", "));
    }
    // A command that is given the service's file means the service's table, even with a URL of its own.
    let service = gathered.service.clone().or_else(|| Service::of_file(etc, file?.1));
    if let (Some(service), true) = (service, uses_outbox(command, matches)) {
        let own = OwnSettings { command, matches, only_prints, environment, given: &gathered.input.given };
        let problem = unit_variables::compare(&service, etc, &own);
        gathered.problems.extend(problem);
    }
    for name in names().filter(|name| is_ignored_variable(name)) {
        log::warn!(variable = name; "{name} is set, and outboxd ignores it");
    }
    gathered
}

/// Returns whether the command works on the outbox, and so must stop if it is in doubt about the settings. `adopt` runs
/// before there is a configuration, and an inbox is in the consumer's database.
fn uses_outbox(command: &Command, matches: &ArgMatches) -> bool {
    match command.get_name() {
        "adopt" => false,
        "init" => !matches.get_flag("inbox"),
        _ => true,
    }
}

fn lacks_setting(Problems(problems): &Problems) -> bool {
    problems.iter().any(Problem::is_missing)
}

impl Gathered {
    /// Passes the collected values to `build`. The error has every problem, and not only the first.
    pub(super) fn read<T>(&self, build: impl FnOnce(&Input) -> Result<T, Problems>) -> Result<T, Problems> {
        let result = self.finish(build(&self.input));
        if result.is_ok() {
            for warning in self.input.warnings() {
                warning.log();
            }
        }
        result
    }

    /// Adds the problems from collecting the values, such as an unreadable file, in front of the problems in `result`.
    /// If there are any, missing settings are not reported, because the unreadable file may contain them.
    pub(super) fn finish<T>(&self, result: Result<T, Problems>) -> Result<T, Problems> {
        // A command that needs no server, such as `init --print`, works without the service's files.
        let denied = if result.as_ref().is_err_and(lacks_setting) { self.denied.as_ref() } else { None };
        if self.problems.is_empty() && denied.is_none() {
            return result;
        }

        let mut problems = self.problems.clone();
        problems.extend(denied.cloned());
        if let Err(Problems(more)) = result {
            problems.extend(more.into_iter().filter(|problem| !problem.is_missing()));
        }
        Err(Problems(problems))
    }

    /// Warns if this command verifies the packaged service's database with CAs from its user's home folder. The service
    /// has no home folder, so it verifies less than `check` reports, or cannot connect.
    pub(super) fn home_root_warning(&self) -> Option<Finding> {
        self.service.as_ref()?;
        let settings = self.input.for_relay().ok()?;
        let path = home_root_in_use(&settings.database)?;
        Some(Finding::warning(
            "configuration",
            format!("this command trusts the CAs in {path}, which a systemd service cannot see"),
            "copy the file to /etc/ssl, and name the copy in the database's URL with sslrootcert=PATH",
        ))
    }

    /// Returns the flags and variables with which a suggested command finds these values.
    fn invocation(&self, matches: &ArgMatches, environment: &Environment) -> Invocation {
        let uses_package = self.service.is_some();
        let process =
            Process { etc: &self.etc, matches, environment, given: &self.input.given, uses_package };
        invocation::of(&super::command(), &process)
    }

    /// Reads each required URL that is not given yet from the files of the packaged service, if there is one.
    fn add_urls_of_service(&mut self, command: &Command) {
        // A configuration file that could not be read may name other servers, so the stored URLs could be the wrong
        // ones.
        if self.is_half_read {
            return;
        }
        let Some(service) = self.service.clone() else { return };
        for setting in secrets::lacking(command, &self.input.given) {
            if setting.default.is_some() {
                continue;
            }
            let files = service.url_files(&self.etc, setting.name);
            if let Some(path) = files.iter().find(|path| self.try_service_file(path)) {
                match secrets::read(path, setting.name, Origin::Credential) {
                    Ok(url) => self.input.given.push(url),
                    Err(error) => self.problems.push(Problem::new(path.display(), why(&error))),
                }
            }
        }
    }

    /// Returns whether a file of the packaged service exists and this user may read it. Records the file in `installed`
    /// if so, and in `denied` if permission is denied.
    fn try_service_file(&mut self, path: &Path) -> bool {
        match File::open(path).map_err(|error| error.kind()) {
            Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => false,
            Err(ErrorKind::PermissionDenied) => {
                self.denied.get_or_insert_with(|| installed::denied(path));
                false
            }
            // Any other error is reported later, when the file is read.
            _ => {
                self.installed.push(path.into());
                true
            }
        }
    }

    /// Adds the environment variables that hold a setting's value. Variables such as `DATABASE_URL_FILE` and
    /// `OUTBOXD_CONFIG` name a file instead, and are read elsewhere.
    fn add_environment(&mut self, environment: &Environment) {
        for (name, value) in environment {
            let name = name.to_string_lossy().into_owned();
            let is_path = SETTINGS.iter().any(|setting| setting.is_url() && setting.file_variable() == name);
            if is_path || name == config_file::VARIABLE || !is_ours(&name) {
                continue;
            }
            match value.to_str() {
                Some(value) => self.input.given.push(Given::new(name, value, Origin::Environment)),
                None => {
                    self.is_half_read = true;
                    self.problems.push(Problem::new(name.escape_debug(), "is not UTF-8"));
                }
            }
        }

        // As in psql, `~/.pgpass` is the default password file. It need not exist.
        let home = variable(environment, "HOME").and_then(|home| home.to_str());
        if let (Some(home), None) = (home, variable(environment, PASSWORD_FILE_VARIABLE)) {
            let value = Path::new(home).join(".pgpass").display().to_string();
            self.input.given.push(Given::new(PASSWORD_FILE_VARIABLE, value, Origin::Environment));
        }
    }

    /// Reads the configuration file that a flag or a variable names.
    fn add_named_file(&mut self, given_as: &str, path: &Path, environment: &Environment) {
        let is_denied = || File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        if self.service.is_some() && is_denied() {
            self.is_half_read = true;
            self.problems.push(installed::denied(path));
            return;
        }
        // A packaged unit reads a private copy of its file. Messages name the original, which is the one to edit.
        let credentials = variable(environment, secrets::CREDENTIALS_VARIABLE).map(Path::new);
        let original = credentials
            .and_then(|folder| Service::of_copy(path, folder))
            .map(|service| service.file(&self.etc));
        self.add_file(given_as, path, original.as_deref().unwrap_or(path));
    }

    /// Reads the configuration file at `path`. Messages call it `shown`.
    fn add_file(&mut self, given_as: &str, path: &Path, shown: &Path) {
        let parsed = config_file::read(path)
            .map_err(|error| Problems(vec![secrets::unreadable(given_as, shown, &error)]))
            .and_then(|text| self.input.add_toml(&text, &shown.to_string_lossy()));
        if let Err(Problems(problems)) = parsed {
            self.is_half_read = true;
            self.problems.extend(problems);
        }
    }
}

/// The variable that names the password file.
const PASSWORD_FILE_VARIABLE: &str = "PGPASSFILE";

/// Returns whether outboxd reads this environment variable: it belongs to a setting, begins with `OUTBOXD_`, or is a
/// libpq variable such as `PGHOST`.
fn is_ours(name: &str) -> bool {
    name.starts_with("OUTBOXD_")
        || is_libpq_variable(name)
        || SETTINGS.iter().any(|setting| setting.variable() == name)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::fs;
    use std::os::unix::ffi::OsStringExt;
    use std::process::Command;

    use super::*;
    use crate::cli::args;
    use crate::config::settings::part;
    use crate::config::{Database, Settings};

    /// This replaces [`super::read`], which would read the settings of a package on this machine, and change the
    /// commands that other tests of this process suggest.
    fn read<T>(
        (command, matches): &(String, ArgMatches),
        environment: &Environment,
        build: impl FnOnce(&Input) -> Result<T, Problems>,
    ) -> Result<T, Problems> {
        collect(Path::new("/nonexistent"), command, matches, environment).read(build)
    }

    fn database(
        matches: &(String, ArgMatches),
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Database, Problems> {
        read(matches, &Vec::from_iter(variables), |input| input.for_database(part::DATABASE))
    }

    fn config(
        matches: &(String, ArgMatches),
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Settings, Problems> {
        read(matches, &Vec::from_iter(variables), Input::for_relay)
    }

    /// A temporary file that is removed at the end of the test.
    struct Scratch(tempfile::TempPath);

    impl Scratch {
        fn new(text: &[u8]) -> Self {
            let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
            fs::write(&path, text).unwrap();
            Self(path)
        }

        fn path(&self) -> &str {
            self.0.to_str().unwrap()
        }
    }

    fn matches(line: &[&str]) -> (String, ArgMatches) {
        args::parse(["outboxd"].iter().chain(line).map(OsString::from)).unwrap()
    }

    fn environment(variables: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        let urls = [("DATABASE_URL", "postgres://db/app"), ("AMQP_URL", "amqp://mq")];
        urls.iter().chain(variables).map(|(name, value)| (name.into(), value.into())).collect()
    }

    fn read_config(line: &[&str], variables: &[(&str, &str)]) -> Result<Settings, String> {
        config(&matches(line), environment(variables)).map_err(|problems| problems.to_string())
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        let file = Scratch::new(b"batch_rows = 1\nwindow = 1\nworkers = 1\n");
        let variables =
            [("OUTBOXD_BATCH_ROWS", "2"), ("OUTBOXD_WINDOW", "2"), ("PATH", "/bin"), ("OUTBOX", "x")];
        let config = read_config(&["run", "--config", file.path(), "--batch-rows", "3"], &variables).unwrap();
        assert_eq!((config.batch_rows, config.window, config.workers), (3, 2, 1));
    }

    #[test]
    fn the_config_flag_overrides_the_config_variable() {
        let (one, two) = (Scratch::new(b"workers = 1"), Scratch::new(b"workers = 3"));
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
    fn an_unreadable_config_file_is_an_error_that_names_the_path_and_the_cause() {
        let (latin, large) = (Scratch::new(b"\xe9"), Scratch::new(&vec![b'#'; 1024 * 1024 + 1]));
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
    fn problems_in_flags_variables_and_the_file_are_reported_together() {
        let file = Scratch::new(b"windw = 1\nworkers = [1]\n");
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
    fn settings_are_not_reported_as_missing_if_the_config_file_is_unreadable() {
        let none = || [(config_file::VARIABLE.into(), "/dev/null".into())];
        let unread = database(&matches(&["init", "--config", "/nowhere"]), none()).unwrap_err();
        assert_eq!(unread.0.len(), 1, "{unread}");
        let missing = database(&matches(&["init"]), none()).unwrap_err();
        assert!(missing.0.iter().all(Problem::is_missing));
        let table = read(&matches(&["init", "--print"]), &none(), |input| input.for_database(&["table"]));
        assert_eq!(table.unwrap().table.name, "event_outbox");
    }

    #[test]
    fn libpq_variables_supply_the_parts_that_the_database_url_omits() {
        let read = |variables: &[(&str, &str)]| {
            let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
            database(&matches(&["init"]), variables).map_err(|problems| problems.to_string())
        };
        let used = |database: &Database| -> Vec<(&str, String)> {
            database.fallbacks.iter().map(|it| (it.variable(), it.value().expose().into())).collect()
        };
        let config = read(&[("PGHOST", "h"), ("PGUSER", ""), ("HOME", "/home/app"), ("PGTZ", "x")]).unwrap();
        assert_eq!(config.url.expose(), "");
        assert_eq!(used(&config), [("PGHOST", "h".into()), ("PGPASSFILE", "/home/app/.pgpass".into())]);
        let config = read(&[("DATABASE_URL", "postgres://h"), ("HOME", "/x"), ("PGPASSFILE", "/y")]).unwrap();
        assert_eq!(used(&config), [("PGPASSFILE", "/y".into())]);
        // `PGDATABASE` alone is not enough: without a host, outboxd would connect to any server that runs on this
        // machine.
        assert!(read(&[("PGDATABASE", "app")]).unwrap_err().starts_with("database_url: missing"));
        assert!(
            read(&[("PGHOST", "h"), ("DATABASE_URL", "")]).unwrap_err().starts_with("DATABASE_URL: is empty")
        );
        let wrong = read(&[("PGHOST", "h"), ("PGPORT", "hunter2")]).unwrap_err();
        assert!(wrong.contains("PGPORT") && !wrong.contains("hunter2"), "{wrong}");
        assert!(read(&[("DATABASE_URL", "postgres:///app"), ("PGHOST", "h")]).is_ok());
    }

    #[test]
    fn a_variable_that_is_not_utf8_is_an_error_only_if_outboxd_reads_it() {
        let variable = |name: &str| (name.into(), OsString::from_vec(b"hunter2\xff".into()));
        let problems = config(&matches(&["run"]), [variable("AMQP_URL"), variable("HOME")]).unwrap_err();
        assert_eq!(problems.to_string(), "AMQP_URL: is not UTF-8");
        let foreign = environment(&[]).into_iter().chain([variable("HOME")]);
        assert!(config(&matches(&["run"]), foreign).is_ok());
    }

    #[test]
    fn the_exchange_and_routing_key_flags_of_enqueue_are_not_read_as_settings() {
        let line =
            ["enqueue", "order.paid", "--exchange", "orders", "--routing-key", "{", "--table", "app.events"];
        let database = database(&matches(&line), environment(&[])).unwrap();
        assert_eq!(database.table.to_string(), "app.events");
    }

    const PRODUCTION: &str = "postgres://db/production";
    const STAGING: &str = "postgres://db/staging";

    /// A folder that stands for `/etc`. It has the package's configuration, and a file with the URL of staging.
    struct Etc(tempfile::TempDir);

    impl Etc {
        /// `file` is the one that has the URL of production.
        fn with_production_in(file: &str) -> Self {
            let etc = Self(tempfile::tempdir().unwrap());
            etc.write("outboxd/outboxd.toml", "interval = '1m'");
            etc.write("staging/database_url", STAGING);
            let setting = format!("database_url = '{PRODUCTION}'");
            etc.write(file, if file.ends_with(".toml") { &setting } else { PRODUCTION });
            etc
        }

        fn path(&self, name: &str) -> String {
            self.0.path().join(name).display().to_string()
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.0.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        /// Returns the `list` command that a relay with these variables suggests.
        fn suggested(&self, variables: &[(&str, &str)]) -> String {
            let (command, matches) = matches(&["run"]);
            let environment =
                Vec::from_iter(variables.iter().map(|(name, value)| (name.into(), value.into())));
            let invocation =
                collect(self.0.path(), &command, &matches, &environment).invocation(&matches, &environment);
            invocation.command("list", None).to_string()
        }

        /// Returns the URL that `command` uses in a shell without variables, or `None` if it fails there.
        fn url_when_pasted(&self, command: &str) -> Option<String> {
            // This function stands for the binary. It prints its arguments, an empty line, and its variables.
            let script = format!("outboxd() {{ printf '%s\\n' \"$@\" ''; /usr/bin/env; }}; {command}");
            let output = Command::new("/bin/sh").env_clear().args(["-c", &script]).output().unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            let (arguments, variables) = printed.split_once("\n\n")?;
            let variables = variables.lines().filter_map(|line| line.split_once('='));
            let environment = Vec::from_iter(variables.map(|(name, value)| (name.into(), value.into())));
            let (command, matches) = matches(&Vec::from_iter(arguments.lines()));
            let gathered = collect(self.0.path(), &command, &matches, &environment);
            let database = gathered.read(|input| input.for_database(part::DATABASE)).ok()?;
            Some(database.url.expose().into())
        }
    }

    #[test]
    fn a_suggested_command_acts_on_its_own_outbox_or_fails() {
        for file in ["outboxd/outboxd.toml", "outboxd/database_url", "credstore/outboxd.database_url"] {
            let etc = Etc::with_production_in(file);
            let config = ("OUTBOXD_CONFIG", &*etc.path("outboxd/outboxd.toml"));
            let url_file = ("DATABASE_URL_FILE", &*etc.path("staging/database_url"));
            let url = ("DATABASE_URL", STAGING);
            for (variables, expected) in [
                (&[][..], Some(PRODUCTION)),
                (&[config], Some(PRODUCTION)),
                (&[config, url_file], Some(STAGING)),
                (&[config, url], None),
                (&[url_file], None),
                (&[url], None),
                (&[("PGHOST", "staging")], None),
                (&[("OUTBOXD_CONFIG", "/dev/null"), url], None),
            ] {
                let command = etc.suggested(variables);
                assert_eq!(
                    etc.url_when_pasted(&command).as_deref(),
                    expected,
                    "{file}, {variables:?}: {command}"
                );
            }
        }
    }

    #[test]
    fn a_suggested_command_keeps_the_demands_for_tls_and_shows_no_certificate() {
        let etc = Etc::with_production_in("staging.toml");
        let config = ("OUTBOXD_CONFIG", &*etc.path("staging.toml"));
        for (name, value) in [("PGSSLMODE", "require"), ("PGREQUIRESSL", "1"), ("PGSSLROOTCERT", "/ca.pem")] {
            let command = etc.suggested(&[config, (name, value)]);
            assert!(command.starts_with(&format!("{name}={value} outboxd list")), "{command}");
        }
        let command = etc.suggested(&[config, ("PGSSLROOTCERT", "-----BEGIN CERTIFICATE-----")]);
        assert!(command.starts_with("PGSSLROOTCERT=") && !command.contains("BEGIN"), "{command}");
    }

    #[cfg(feature = "tls")]
    #[test]
    fn check_warns_if_only_its_own_home_folder_has_the_cas_for_the_services_database() {
        let etc = Etc::with_production_in("outboxd/database_url");
        etc.write("outboxd/amqp_url", "amqp://mq");
        let warns = |parameters: &str, variables: &[(&str, &str)]| {
            etc.write("outboxd/database_url", &format!("{PRODUCTION}?{parameters}"));
            let (command, matches) = matches(&["check"]);
            let environment =
                Vec::from_iter(variables.iter().map(|(name, value)| (name.into(), value.into())));
            let mut gathered = collect(etc.0.path(), &command, &matches, &environment);
            gathered.input.given.push(Given::new(
                "~/.postgresql/root.crt",
                "/home/app/.postgresql/root.crt",
                Origin::Environment,
            ));
            gathered.input.for_relay().unwrap();
            gathered.home_root_warning().is_some()
        };

        assert!(warns("sslmode=require", &[]) && warns("sslmode=verify-full", &[]));
        for parameters in
            ["sslmode=prefer", "sslmode=require&sslrootcert=/ca.pem", "sslmode=require&host=/run"]
        {
            assert!(!warns(parameters, &[]), "{parameters}");
        }
        let own_urls = [("DATABASE_URL", "postgres://db/staging?sslmode=require"), ("AMQP_URL", "amqp://mq")];
        assert!(!warns("sslmode=require", &own_urls));
    }

    #[test]
    fn a_suggested_command_is_plain_on_a_machine_without_the_package() {
        let etc = Etc(tempfile::tempdir().unwrap());
        assert_eq!(etc.suggested(&[("DATABASE_URL", STAGING)]), "outboxd list");
    }

    #[test]
    fn an_instance_gets_its_own_url_and_never_that_of_the_main_service() {
        let etc = Etc::with_production_in("credstore/outboxd.database_url");
        etc.write("outboxd/shop.toml", "");
        let command = etc.suggested(&[("OUTBOXD_CONFIG", &etc.path("outboxd/shop.toml"))]);
        assert_eq!(etc.url_when_pasted(&command), None);
        etc.write("credstore/outboxd.shop.database_url", STAGING);
        assert_eq!(etc.url_when_pasted(&command).as_deref(), Some(STAGING));
    }
}
