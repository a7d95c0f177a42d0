//! Reads URLs from files: those named by a variable such as `DATABASE_URL_FILE`, and systemd's credentials. Only the
//! URLs that the command uses are read, and they are not validated here.

use std::io::{self, ErrorKind};
use std::path::Path;

use clap::Command;

use super::environment::{Environment, variable};
use crate::config::url::{PATH_EXPECTED, is_file_content, may_be_secret};
use crate::config::{Given, Origin, Problem, SETTINGS, Secret, Setting};

/// The environment variable in which systemd names the folder that holds a service's credentials.
pub(super) const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Adds to `given` the URLs from the files that `*_FILE` variables name, then reads the URLs that are still missing
/// from systemd's credentials. Returns the problems that it met.
pub(super) fn add(command: &Command, environment: &Environment, given: &mut Vec<Given>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for setting in SETTINGS.iter().filter(|setting| setting.is_url() && uses(command, setting)) {
        let name = setting.file_variable();
        let direct = setting.variable();
        let Some(path) = variable(environment, &name).map(Path::new) else { continue };
        if variable(environment, &direct).is_some() {
            problems.push(Problem::new(&name, format!("{direct} is set, too; unset one of the two")));
            continue;
        }
        match read(path, &name, Origin::VariableFile) {
            Ok(url) => given.push(url),
            Err(error) => problems.push(unreadable(&name, path, &error)),
        }
    }

    let Some(folder) = variable(environment, CREDENTIALS_VARIABLE).map(Path::new) else { return problems };
    for Setting { name, .. } in lacking(command, given) {
        match read(&folder.join(name), name, Origin::Credential) {
            Ok(url) => given.push(url),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => problems.push(Problem::new(format!("the credential {name}"), why(&error))),
        }
    }
    problems
}

/// Returns whether any URL is given, directly, in a file or as a credential. A URL that the command does not use counts
/// too.
pub(super) fn has_url(environment: &Environment, given: &[Given]) -> bool {
    let folder = variable(environment, CREDENTIALS_VARIABLE).map(Path::new);
    SETTINGS.iter().filter(|setting| setting.is_url()).any(|setting| {
        let is_credential = folder.is_some_and(|folder| folder.join(setting.name).exists());
        is_credential || is_given(setting, given) || variable(environment, &setting.file_variable()).is_some()
    })
}

/// Returns the URL settings that the command uses and that are not in `given`.
pub(super) fn lacking(command: &Command, given: &[Given]) -> Vec<&'static Setting> {
    SETTINGS
        .iter()
        .filter(|setting| setting.is_url() && uses(command, setting) && !is_given(setting, given))
        .collect()
}

fn is_given(setting: &Setting, given: &[Given]) -> bool {
    let names = [setting.name.to_owned(), setting.flag(), setting.variable(), setting.file_variable()];
    given.iter().any(|entry| names.contains(&entry.name))
}

/// Returns whether the command uses the setting. The file of an unused setting need not exist.
/// The parsed arguments cannot tell, because clap records a command's ids in them only in a debug build.
pub(super) fn uses(command: &Command, setting: &Setting) -> bool {
    command.get_arguments().any(|flag| flag.get_id() == setting.name)
}

/// Reads a URL from a file. A regular file is read again before each login, which a pipe cannot be.
pub(super) fn read(path: &Path, name: &str, origin: Origin) -> io::Result<Given> {
    let file = path.to_str().filter(|_| path.is_file()).map(Into::into);
    Ok(Given { file, ..Given::new(name, Secret::from_file(path)?.expose(), origin) })
}

/// Returns the message for a file that cannot be read. The I/O error never quotes the file's content.
pub(super) fn why(error: &io::Error) -> String {
    format!("cannot read it: {error}")
}

/// Returns the problem for a file that cannot be read. `given_as` is the flag or the variable that names the file. Its
/// value is hidden if it may be a secret, such as the URL or the key that belongs into the file.
pub(super) fn unreadable(given_as: &str, path: &Path, error: &io::Error) -> Problem {
    let text = path.to_string_lossy();
    if may_be_secret(&text) || is_file_content(&text) {
        return Problem::new(format!("{given_as} (hidden)"), format!("{}; {PATH_EXPECTED}", why(error)));
    }
    Problem::new(format!("{given_as} {text:?}"), why(error))
}
