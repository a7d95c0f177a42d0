//! Warns the user about an `outboxd.toml` in the current folder that outboxd does not read. This code never opens that
//! file.
//!
//! Such a file is ignored because a configuration can run password commands and SQL, and must not depend on the folder
//! in which a command happens to be typed.

use std::path::Path;

use crate::error::finding::Finding;
use crate::relay::{Happening, Reason};

const NAME: &str = "outboxd.toml";

/// Returns a warning if the current folder has an `outboxd.toml` that is not the configuration file in use. `read` is
/// the path of the file in use, if there is one.
pub(super) fn find(read: Option<&Path>) -> Option<Finding> {
    let file = Path::new(NAME).canonicalize().ok().filter(|it| it.is_file())?;
    let is_read = read.and_then(|it| it.canonicalize().ok()).is_some_and(|it| it == file);
    let text =
        format!("{NAME} in the current folder is not read, so its settings, routes and sources do not apply");
    (!is_read).then(|| Finding::warning("ignored_file", text, format!("add --config {NAME}")))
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
        if let Some(warning) = warning.take_if(|_| depends_on_file) {
            log::warn!("an event was refused, perhaps because {warning}");
        }
    }
}
