//! Finds an `outboxd.toml` that seems to be meant for a command which would not read it. Without that file's routes,
//! events would go to the wrong place, so the command stops.
//!
//! A file in the current folder is not read because a configuration can run password commands and SQL, and must not
//! depend on the folder in which a command happens to be typed. The file in `/etc/outboxd` is not read by a command
//! that is given a server, because the file may describe another outbox.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use super::config_file;
use super::installed::Service;
use crate::config::read::Input;
use crate::config::settings::part;
use crate::config::{Given, Problem};

const NAME: &str = "outboxd.toml";

/// Returns the error for a command that names no configuration file, if there is a file that it may have to read.
/// `uses_package` is true if the command falls back on the package's file. `matters` says whether a file concerns the
/// command.
pub(super) fn find(etc: &Path, uses_package: bool, matters: impl Fn(&Path) -> bool) -> Option<Problem> {
    let packaged = Service::Main.file(etc);
    let local = Path::new(NAME);
    let is_local_read = uses_package && local.canonicalize().ok() == packaged.canonicalize().ok();
    // A current folder that this user may not enter is usual after `sudo -u`, and is no sign of a file.
    if !is_local_read && local.is_file() && matters(local) {
        return Some(problem(&format!("{NAME} in the current folder"), local));
    }
    // A container usually has its URLs in variables, and its file at the package's path.
    if !uses_package && is_file_or_hidden(&packaged) && matters(&packaged) {
        return Some(problem(&packaged.to_string_lossy(), &packaged));
    }
    None
}

/// Returns whether there is a file, or a folder that this user may not enter, as is the package's.
fn is_file_or_hidden(file: &Path) -> bool {
    file.metadata().map_or_else(|error| error.kind() == ErrorKind::PermissionDenied, |it| it.is_file())
}

/// Returns whether a file has more than comments, which are all that the package's own file has. A file that cannot be
/// read may hold anything.
pub(super) fn may_hold_settings(file: &Path) -> bool {
    let is_comment = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    !config_file::read(file).is_ok_and(|text| text.lines().all(is_comment))
}

/// Returns whether `init --print` may write other SQL with this file than with the `given` settings alone.
pub(super) fn may_change_sql(file: &Path, given: &[Given]) -> bool {
    let printed = |input: &Input| {
        let database = input.for_database(part::PRINTED_SQL).ok()?;
        Some((database.table, database.time_zone))
    };
    let mut input = Input::new(given, &[]);
    let without_file = printed(&input);
    let is_read = config_file::read(file).is_ok_and(|text| input.add_toml(&text, NAME).is_ok());
    !is_read || printed(&input) != without_file
}

fn problem(subject: &str, file: &Path) -> Problem {
    if File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        // The remedy is not to become root, because `sudo` drops the variables that name the user's own servers.
        let why = "this user cannot read this file, so it may hold settings, routes and sources that would not \
            apply; name a file of your own with --config, or set OUTBOXD_CONFIG=/dev/null to go without a file";
        return Problem::new(subject, why);
    }
    let file = file.display();
    let why = format!(
        "this file is not read unless you name it, so its settings, routes and sources would not apply; add \
         --config {file} or set OUTBOXD_CONFIG={file}, or set OUTBOXD_CONFIG=/dev/null to go without a file"
    );
    Problem::new(subject, why)
}
