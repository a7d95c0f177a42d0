//! Holds a server's URL together with its file and its password command, so that each login uses the current password.
//!
//! Log lines and errors from this module must never contain the URL, the password command or the command's standard
//! output.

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
pub(crate) use login::{Login, LoginNames};

/// The time between two checks while a thread waits for a command to exit or for a lock.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A text that must not be printed, such as a URL with a password. `Debug` and `Display` show `(hidden)`.
#[derive(Clone, Default)]
pub(crate) struct Secret {
    text: String,
    /// The name that errors use for this secret, such as `--database-url`.
    name: Option<Arc<str>>,
    /// The file that the URL is read from again before each login.
    file: Option<Arc<UrlFile>>,
    /// The command whose output replaces the URL's password.
    command: Option<Arc<PasswordCommand>>,
    /// The time for which a new password is valid, if the user has configured it.
    lifetime: Option<Duration>,
}

impl Secret {
    /// Wraps `text` so that it is never printed.
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Reads a URL from a file, now and again before each login. While the file is missing or empty, the last URL that
    /// was read is used. A pipe is read only once.
    ///
    /// # Errors
    /// The file cannot be read, is no text, or has more than one line or 64 KiB.
    pub(crate) fn from_file(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        let secret = Self::new(file::read_line(path)?).named(&format!("the file {path:?}"));
        Ok(if path.is_file() { secret.with_file(std::path::absolute(path)?) } else { secret })
    }

    /// Sets how long a new password is valid. The relay replaces its broker connection before that time is over; for a
    /// JWT it reads the expiry from the token, so no lifetime is needed. Database sessions reuse the password command's
    /// output for half of the lifetime.
    #[must_use]
    pub(crate) fn with_password_lifetime(self, lifetime: Duration) -> Self {
        Self { lifetime: Some(lifetime), ..self }
    }

    /// Returns the text as it was first given or read. Do not log the result.
    pub(crate) fn expose(&self) -> &str {
        &self.text
    }

    /// Sets the name that errors use for this secret, such as `--database-url`.
    #[must_use]
    pub(crate) fn named(self, name: &str) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Returns the URL that the latest login used. Do not log the result.
    pub(crate) fn current(&self) -> String {
        self.file.as_ref().map_or_else(|| self.text.clone(), |file| file.last())
    }

    /// Records the file that the text was read from, so that each login reads the file again.
    pub(crate) fn with_file(self, path: PathBuf) -> Self {
        Self { file: Some(Arc::new(UrlFile::new(path, self.text.clone()))), ..self }
    }

    /// Sets the password command, and the name that errors use for the command.
    pub(crate) fn with_named_command(self, command: String, name: String) -> Self {
        Self { command: Some(Arc::new(PasswordCommand::new(command, name))), ..self }
    }

    /// Sets the name that errors use for this secret, unless the secret already has a name.
    pub(crate) fn or_named(self, name: &str) -> Self {
        if self.name.is_some() { self } else { self.named(name) }
    }

    /// Uses the password command and the password lifetime of `other`, where this secret has none of its own.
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

/// Locks the mutex, or returns `None` if another thread still holds it at the deadline.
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
