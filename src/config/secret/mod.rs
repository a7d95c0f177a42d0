//! A server's URL together with where it comes from, so that each session logs in with the current password.
//!
//! No text that leaves this module for a log or an error holds the URL, a command or a command's output.

mod command;
pub(crate) mod file;
mod jwt;
mod login;
mod shell;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use command::PasswordCommand;
use file::UrlFile;
pub(crate) use login::Login;

/// How often a wait for a command or a lock checks on it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Text that is never printed: a URL with a password in it.
///
/// For a password that changes, read the URL from a file or add a command:
/// ```no_run
/// use outboxd::config::{Config, Secret};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut config = Config::new("postgres://relay@db/shop", "amqp://mq/shop")?;
/// config.database.url = config.database.url.with_password_command("gcloud sql generate-login-token");
/// config.broker.url = Secret::from_file("/run/secrets/amqp_url")?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Secret {
    text: String,
    /// What errors call it.
    name: Option<Arc<str>>,
    file: Option<Arc<UrlFile>>,
    command: Option<Arc<PasswordCommand>>,
    lifetime: Option<Duration>,
}

impl Secret {
    /// Hides `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Reads a URL from a file, now and again for each new session. While the file is missing or empty, the last URL is
    /// used. A pipe is read only once.
    ///
    /// # Errors
    /// The file cannot be read, is not UTF-8, or has more than one line or 64 KiB.
    pub fn from_file(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        let secret = Self::new(file::read_line(path)?).named(&format!("the file {path:?}"));
        Ok(if path.is_file() { secret.with_file(std::path::absolute(path)?) } else { secret })
    }

    /// Runs `command` with `/bin/sh` for each new session. The first line of its output replaces the URL's password.
    /// It inherits the environment, and is killed after `open_timeout`.
    #[must_use]
    pub fn with_password_command(self, command: impl Into<String>) -> Self {
        self.with_named_command(command.into(), "the password command".into())
    }

    /// Says how long a new password is valid. A broker session is replaced before that time is over; a JWT needs no such
    /// hint. Database sessions share one run of the password command for half of that time.
    #[must_use]
    pub fn with_password_lifetime(self, lifetime: Duration) -> Self {
        Self { lifetime: Some(lifetime), ..self }
    }

    /// The text as it was first given or read. Do not log it.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Sets what errors call it, such as `--database-url`.
    #[doc(hidden)]
    #[must_use]
    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Whether the password comes from a command.
    #[doc(hidden)]
    pub fn has_password_command(&self) -> bool {
        self.command.is_some()
    }

    /// The URL that the latest session used. Do not log it.
    #[doc(hidden)]
    pub fn current(&self) -> String {
        self.file.as_ref().map_or_else(|| self.text.clone(), |file| file.last())
    }

    /// Notes the file that the text was read from.
    pub(crate) fn with_file(self, path: PathBuf) -> Self {
        Self { file: Some(Arc::new(UrlFile::new(path, self.text.clone()))), ..self }
    }

    pub(crate) fn with_named_command(self, command: String, name: String) -> Self {
        Self { command: Some(Arc::new(PasswordCommand::new(command, name))), ..self }
    }

    /// Like [`Secret::named`], unless it has a name.
    pub(crate) fn or_named(self, name: &str) -> Self {
        if self.name.is_some() { self } else { self.named(name) }
    }

    /// Shares the password command of `other`, unless it has its own.
    pub(crate) fn or_command_of(self, other: &Self) -> Self {
        let command = self.command.or_else(|| other.command.clone());
        Self { command, lifetime: self.lifetime.or(other.lifetime), ..self }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Takes the lock, or gives up at the deadline.
fn lock_until<T>(mutex: &Mutex<T>, deadline: Instant) -> Option<MutexGuard<'_, T>> {
    loop {
        match mutex.try_lock() {
            Ok(guard) => return Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => return None,
            Err(TryLockError::WouldBlock) => thread::sleep(POLL_INTERVAL),
        }
    }
}
