//! Secrets in files: those that a variable names (`DATABASE_URL_FILE`), and systemd's credentials. Reads only the ones
//! that the command uses, and does not check them.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use outboxd::config::{Given, Origin, Problem, SETTINGS, Setting};

/// Where systemd puts a service's credentials.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Most bytes of a secret; this also bounds `/dev/zero`.
const SECRET_MAX: u64 = 64 * 1024;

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
        let Some(setting) = SETTINGS.iter().find(|it| it.secret && it.file_variable() == name) else {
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
            match read(path) {
                Ok(value) => given.push(Given { name, value, origin: Origin::VariableFile }),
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
        for setting in SETTINGS.iter().filter(|it| it.secret && uses(matches, it)) {
            let names =
                [setting.name.to_owned(), setting.flag(), setting.variable(), setting.file_variable()];
            if given.iter().any(|it| names.contains(&it.name)) {
                continue;
            }
            match read(&folder.join(setting.name)) {
                Ok(value) => {
                    given.push(Given { name: setting.name.into(), value, origin: Origin::Credential });
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    problems.push(Problem::new(format!("the credential {}", setting.name), why(&error)));
                }
            }
        }
    }
}

/// Whether the command uses the setting. If not, its file need not exist.
fn uses(matches: &ArgMatches, setting: &Setting) -> bool {
    matches.try_contains_id(setting.name).is_ok()
}

/// The secret in a file, without the blanks and line ends that editors and `echo` leave around it.
fn read(path: &Path) -> io::Result<String> {
    let text = text_of(path, SECRET_MAX)?.trim_ascii().to_owned();
    // What follows the first line would become part of a name that is shown.
    if text.contains(['\r', '\n']) {
        return Err(io::Error::other("more than one line"));
    }
    Ok(text)
}

/// The text of a file that has at most so many bytes.
pub(super) fn text_of(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("more than {bytes_max} bytes")));
    }
    // UTF-16's byte order marks.
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(io::Error::other(
            "it is UTF-16, as PowerShell and some editors write it; save it as UTF-8",
        ));
    }
    io::read_to_string(bytes.as_slice())
}

/// Why a file cannot be read. These errors never quote its content.
pub(super) fn why(error: &io::Error) -> String {
    format!("cannot read it: {error}")
}

/// Whether a text may be a server's address, given in the wrong place.
pub(super) fn may_be_secret(text: &str) -> bool {
    text.contains("://") || text.contains("password")
}

/// A path for a message; hidden if it may be a secret.
fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    if may_be_secret(&text) { "(hidden)".into() } else { format!("{text:?}") }
}
