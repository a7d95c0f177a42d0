//! Warns the user about an `outboxd.toml` that outboxd does not read. This code never opens that file.
//!
//! A file in the current folder is ignored because a configuration can run password commands and SQL, and must not
//! depend on the folder in which a command happens to be typed. The file in `/etc/outboxd` is ignored by a command that
//! is given a server, because the file may describe another outbox.

use std::path::Path;

use super::installed::Service;
use crate::error::finding::Finding;
use crate::relay::{Happening, Reason};

const NAME: &str = "outboxd.toml";

/// Returns a warning if an `outboxd.toml` seems to be meant for this command, but is not read. `read` is the path of
/// the configuration file in use, if there is one.
pub(super) fn find(etc: &Path, read: Option<&Path>) -> Option<Finding> {
    match read {
        Some(_) => in_current_folder(read),
        None => in_current_folder(None).or_else(|| in_etc(etc)),
    }
}

/// A container usually has its URLs in variables, and its file at the package's path.
fn in_etc(etc: &Path) -> Option<Finding> {
    let file = Service::Main.file(etc);
    if !file.is_file() {
        return None;
    }
    let file = file.display();
    let text = format!("{file} is not read, so its settings, routes and sources do not apply");
    let remedy =
        format!("set OUTBOXD_CONFIG={file}, or OUTBOXD_CONFIG=/dev/null if that file is for another outbox");
    Some(Finding::warning("ignored_file", text, remedy))
}

fn in_current_folder(read: Option<&Path>) -> Option<Finding> {
    let file = Path::new(NAME).canonicalize().ok().filter(|path| path.is_file())?;
    let is_read = read.and_then(|path| path.canonicalize().ok()).is_some_and(|path| path == file);
    if is_read {
        return None;
    }
    let text =
        format!("{NAME} in the current folder is not read, so its settings, routes and sources do not apply");
    Some(Finding::warning("ignored_file", text, format!("add --config {NAME}")))
}

/// Returns an observer that logs `warning` once: when an event is first refused for a reason that a route or a setting
/// in the ignored file might have prevented.
pub(super) fn warn_at_refusal(mut warning: Option<Finding>) -> impl FnMut(Happening<'_>) {
    move |happening| {
        let Happening::Unpublished { reason, .. } = happening else { return };
        let depends_on_file = matches!(
            reason,
            Reason::Unroutable | Reason::NoExchange | Reason::Denied | Reason::Route | Reason::TooLarge
        );
        if !depends_on_file {
            return;
        }
        if let Some(warning) = warning.take() {
            log::warn!("an event was refused, perhaps because {warning}");
        }
    }
}
