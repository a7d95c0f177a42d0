//! Secrets in files: those that a variable names (`DATABASE_URL_FILE`), and systemd's credentials. Reads only the ones
//! that the command uses, and does not check them.

use std::io::{self, ErrorKind};
use std::path::Path;

use clap::ArgMatches;

use super::environment::{Environment, variable};
use crate::config::url::may_be_secret;
use crate::config::{Given, Origin, Problem, SETTINGS, Secret, Setting};

/// Where systemd puts a service's credentials.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Reads the files that variables name, then the credentials of the URLs that are still lacking. Returns the problems.
pub(super) fn add(matches: &ArgMatches, environment: &Environment, given: &mut Vec<Given>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for setting in SETTINGS.iter().filter(|it| it.is_url() && uses(matches, it)) {
        let (name, direct) = (setting.file_variable(), setting.variable());
        let Some(path) = variable(environment, &name).map(Path::new) else { continue };
        if variable(environment, &direct).is_some() {
            problems.push(Problem::new(&name, format!("{direct} is set, too; unset one of the two")));
            continue;
        }
        match read(path, &name, Origin::VariableFile) {
            Ok(entries) => given.extend(entries),
            Err(error) => problems.push(Problem::new(format!("{name} {}", shown(path)), why(&error))),
        }
    }
    let Some(folder) = variable(environment, CREDENTIALS_VARIABLE).map(Path::new) else { return problems };
    for Setting { name, .. } in lacking(matches, given) {
        match read(&folder.join(name), name, Origin::Credential) {
            Ok(entries) => given.extend(entries),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => problems.push(Problem::new(format!("the credential {name}"), why(&error))),
        }
    }
    problems
}

/// Whether any URL is given, in any way, even one that the command does not use.
pub(super) fn has_url(environment: &Environment, given: &[Given]) -> bool {
    let folder = variable(environment, CREDENTIALS_VARIABLE).map(Path::new);
    SETTINGS.iter().filter(|it| it.is_url()).any(|it| {
        let is_credential = folder.is_some_and(|folder| folder.join(it.name).exists());
        is_credential || is_given(it, given) || variable(environment, &it.file_variable()).is_some()
    })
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
