//! The commands as an operator sees them: their output and their exit codes.
//!
//! Wherever possible, the URLs in these tests contain the same recognizable password, which must not appear in any
//! output.

mod bounded;
mod configuration;
mod enqueue;
mod exits;
mod help;
mod ignored_file;
mod in_effect;
mod input;
mod once;
mod oversized;
mod passwords;
mod pasted;
mod paths;
mod progress;
mod read_only;
mod recipes;
pub mod rotation;
mod sessions;
mod slow;
mod status;
mod suggested;
mod terminal;
mod unusable;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use url::Url;

use crate::harness::{Output, Proc, free_port};
use crate::world::{DEADLINE, OUTBOXD};

/// A password that must not appear in any output.
pub const PASSWORD: &str = "s3cr3t-marker";

/// Runs a command. Expects it to exit with this code, and not to print the password.
fn ends(code: i32, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let output = Proc::run(OUTBOXD, arguments, environment, DEADLINE);
    assert_eq!(output.code, Some(code), "{arguments:?}: {output:?}");
    let told = format!("{}{}", output.stdout, output.stderr);
    assert!(!told.contains(PASSWORD), "{arguments:?}: {output:?}");
    assert!(!told.contains("panic"), "{arguments:?}: {output:?}");
    output
}

/// Returns a database URL on whose port nothing listens.
fn no_database() -> String {
    format!("postgres://app:{PASSWORD}@127.0.0.1:{}/app", free_port())
}

/// Returns a broker URL on whose port nothing listens.
fn no_broker() -> String {
    format!("amqp://app:{PASSWORD}@127.0.0.1:{}/%2F", free_port())
}

/// A temporary folder, which is removed on drop.
pub struct Folder(tempfile::TempDir);

impl Folder {
    pub fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().into()
    }

    /// Replaces a file in one step, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        fs::create_dir_all(self.0.path().join(name).parent().unwrap()).unwrap();
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path(name)).unwrap();
        self.path(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }
}

/// Returns the URL after applying `change` to it.
fn changed(url: &str, change: impl FnOnce(&mut Url)) -> String {
    let mut url = Url::parse(url).unwrap();
    change(&mut url);
    url.into()
}
