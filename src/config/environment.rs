//! Finds what the process's environment and home folder demand of a database session. This is the only file of the
//! library that reads the environment.

use std::env;
use std::path::Path;

use super::Database;
use super::libpq::{DEMANDING_VARIABLES, HOME_CRL, HOME_ROOT};
use super::settings::given::{Given, Origin};
use super::url::database::DatabaseAddress;
use super::url::database::tls::{RootCertificates, TlsMode, as_libpq_mode};

/// Returns the files about TLS that libpq would find in the home folder.
pub(crate) fn home_files() -> Vec<Given> {
    // Rust 1.85 deprecates this function for its behaviour on Windows. Like libpq, it asks the user database if `HOME`
    // is unset.
    #[allow(deprecated)]
    let Some(home) = env::home_dir() else { return Vec::new() };
    let existing = |name: &str| {
        let path = home.join(name.trim_start_matches("~/"));
        path.exists().then(|| given(name, &path.to_string_lossy()))
    };
    [HOME_ROOT, HOME_CRL].into_iter().filter_map(existing).collect()
}

/// Returns whether a file that a variable names certainly does not exist.
pub(super) fn is_missing(path: &str) -> bool {
    matches!(Path::new(path).try_exists(), Ok(false))
}

/// Returns the path of the home folder's file of CAs, if sessions with this database are verified against that file.
pub(crate) fn home_root_in_use(database: &Database) -> Option<&str> {
    let path = database.fallbacks.iter().find(|fallback| fallback.variable() == HOME_ROOT)?.value().expose();
    let tls = DatabaseAddress::of(database).ok()?.tls;
    (tls.mode >= TlsMode::VerifyCa && tls.root == RootCertificates::File(path.into())).then_some(path)
}

/// Returns the variables and files that an embedded relay obeys. They may make a session safer than its URL does, but
/// never less safe, and never lead it to another server.
pub(crate) fn demands() -> Vec<Given> {
    let read = |name: &&str| Some(given(name, &env::var_os(name)?.to_string_lossy()));
    let mut demands = tightening(DEMANDING_VARIABLES.iter().filter_map(read).collect());
    demands.extend(home_files());
    demands
}

fn tightening(mut variables: Vec<Given>) -> Vec<Given> {
    let is_lax =
        |variable: &Given| ["disable", "allow", "prefer"].contains(&&*as_libpq_mode(&variable.value));
    if variables.iter().any(|variable| variable.name == "PGSSLMODE" && is_lax(variable)) {
        // A lax PGSSLMODE overrides PGREQUIRESSL. It also leaves the CAs to those URLs that demand TLS themselves.
        variables.retain(|variable| variable.name != "PGREQUIRESSL");
        for variable in &mut variables {
            if variable.name == "PGSSLROOTCERT" && variable.value != "system" {
                variable.name = HOME_ROOT.into();
            }
        }
    }
    let modes = ["PGSSLMODE", "PGCHANNELBINDING", "PGSSLCERTMODE"];
    variables.retain(|variable| !(modes.contains(&&*variable.name) && is_lax(variable)));
    variables
}

fn given(name: &str, value: &str) -> Given {
    Given::new(name, value, Origin::Environment)
}
