//! Secrets in files: those that a variable names (`DATABASE_URL_FILE`), and systemd's credentials. Reads only the ones
//! that the command uses, and does not check them.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use outboxd::config::{Given, Origin, Problem, SETTINGS, Secret, Setting};

use crate::connection_string::may_be_secret;

/// Where systemd puts a service's credentials.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Where secrets may be found, by the environment.
#[derive(Default)]
pub(super) struct Secrets {
    files: Vec<(&'static Setting, PathBuf)>,
    credentials: Option<PathBuf>,
}

impl Secrets {
    /// Keeps the variable and returns true if it says where secrets are. An empty one counts as not set.
    pub(super) fn take(&mut self, name: &str, value: &OsString) -> bool {
        if name == CREDENTIALS_VARIABLE {
            self.credentials = (!value.is_empty()).then(|| value.into());
            return true;
        }
        let Some(setting) = SETTINGS.iter().find(|it| it.is_url() && it.file_variable() == name) else {
            return false;
        };
        if !value.is_empty() {
            self.files.push((setting, value.into()));
        }
        true
    }

    /// Reads the files that variables name.
    pub(super) fn add_files(
        &self,
        matches: &ArgMatches,
        given: &mut Vec<Given>,
        problems: &mut Vec<Problem>,
    ) {
        for (setting, path) in self.files.iter().filter(|(setting, _)| uses(matches, setting)) {
            let name = setting.file_variable();
            let variable = setting.variable();
            if given
                .iter()
                .any(|it| it.origin == Origin::Environment && it.name == variable && !it.value.is_empty())
            {
                problems.push(Problem::new(&name, format!("{variable} is set, too; which one is meant?")));
                continue;
            }
            match read(path, &name, Origin::VariableFile) {
                Ok(entries) => given.extend(entries),
                Err(error) => problems.push(Problem::new(format!("{name} {}", shown(path)), why(&error))),
            }
        }
    }

    /// Reads the credentials of those settings that nobody else has given.
    pub(super) fn add_credentials(
        &self,
        matches: &ArgMatches,
        given: &mut Vec<Given>,
        problems: &mut Vec<Problem>,
    ) {
        let Some(folder) = &self.credentials else { return };
        for setting in lacking(matches, given) {
            match read(&folder.join(setting.name), setting.name, Origin::Credential) {
                Ok(entries) => given.extend(entries),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    problems.push(Problem::new(format!("the credential {}", setting.name), why(&error)));
                }
            }
        }
    }

    /// Whether any URL is given, in any way, even one that the command does not use.
    pub(super) fn has_url(&self, given: &[Given]) -> bool {
        let is_credential =
            |it: &Setting| self.credentials.as_ref().is_some_and(|folder| folder.join(it.name).exists());
        !self.files.is_empty()
            || SETTINGS.iter().any(|it| it.is_url() && (is_given(it, given) || is_credential(it)))
    }
}

/// The URLs that the command uses and nobody has given.
pub(super) fn lacking(matches: &ArgMatches, given: &[Given]) -> Vec<&'static Setting> {
    SETTINGS.iter().filter(|it| it.is_url() && uses(matches, it) && !is_given(it, given)).collect()
}

fn is_given(setting: &Setting, given: &[Given]) -> bool {
    let names = [setting.name.to_owned(), setting.flag(), setting.variable(), setting.file_variable()];
    given.iter().any(|it| names.contains(&it.name))
}

/// Whether the command uses the setting. If not, its file need not exist.
fn uses(matches: &ArgMatches, setting: &Setting) -> bool {
    matches.try_contains_id(setting.name).is_ok()
}

/// The URL in a file, and the file's path if it can be read again. A pipe cannot.
pub(super) fn read(path: &Path, name: &str, origin: Origin) -> io::Result<Vec<Given>> {
    let url = Given { name: name.into(), value: Secret::from_file(path)?.expose().into(), origin };
    let path = path.to_str().filter(|_| path.is_file()).map(|path| url.read_from(path));
    Ok([url].into_iter().chain(path).collect())
}

/// Why a file cannot be read. These errors never quote its content.
pub(super) fn why(error: &io::Error) -> String {
    format!("cannot read it: {error}")
}

/// A path for a message; hidden if it may be a secret.
fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    if may_be_secret(&text) { "(hidden)".into() } else { format!("{text:?}") }
}
