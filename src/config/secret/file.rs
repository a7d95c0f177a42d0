//! Reads files that may hold secrets. Errors must never quote a file's content.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use crossbeam_channel::bounded;

use super::lock_until;
use crate::decode::TextReader;

/// The maximum size of a secret's file in bytes. The limit also ends a read of an endless file such as `/dev/zero`.
const SECRET_MAX: u64 = 64 * 1024;

/// The directory in which systemd keeps its copies of a service's credentials.
const SYSTEMD_COPIES: &str = "/run/credentials";

/// A file that holds a URL and may be rewritten while the relay runs.
pub(super) struct UrlFile {
    path: PathBuf,
    last: Mutex<String>,
    /// This lock is held while the file is read, so that a hanging file system blocks at most one thread.
    reading: Mutex<()>,
}

impl UrlFile {
    pub(super) fn new(path: PathBuf, url: String) -> Self {
        Self { path, last: Mutex::new(url), reading: Mutex::default() }
    }

    /// Returns whether the file is a credential that systemd copied when the service started. Such a copy does not
    /// change when the original does.
    pub(super) fn is_systemd_copy(&self) -> bool {
        self.path.starts_with(SYSTEMD_COPIES)
    }

    /// Returns the URL from the last successful read.
    pub(super) fn last(&self) -> String {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the file again. The read runs on its own thread, which is abandoned if it has not finished by the
    /// deadline.
    pub(super) fn refresh(self: &Arc<Self>, deadline: Instant) -> io::Result<()> {
        let file = Arc::clone(self);
        let (sender, done) = bounded(1);
        thread::Builder::new().name("outboxd-secret".into()).spawn(move || {
            let _ = sender.send(file.read(deadline));
        })?;
        done.recv_deadline(deadline).map_err(|_| ErrorKind::TimedOut)?
    }

    fn read(&self, deadline: Instant) -> io::Result<()> {
        let _reading = lock_until(&self.reading, deadline).ok_or(ErrorKind::TimedOut)?;
        if !fs::metadata(&self.path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let url = read_line(&self.path)?;
        // Keep the last URL if the file is empty, because `echo URL > file` truncates the file before it writes.
        if url.is_empty() {
            return Err(io::Error::other("it is empty"));
        }
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = url;
        Ok(())
    }
}

/// Reads a secret of one line from a file, and trims the spaces and line ends that editors and `echo` leave around it.
pub(super) fn read_line(path: &Path) -> io::Result<String> {
    let text = read_text(path, SECRET_MAX)?.trim_ascii().to_owned();
    // A second line would become part of the database's or virtual host's name, which appears in logs.
    if text.contains(['\r', '\n']) {
        return Err(io::Error::other("more than one line"));
    }
    Ok(text)
}

/// Reads a text file, and fails if the file has more than `bytes_max` bytes.
pub(crate) fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("more than {bytes_max} bytes")));
    }

    let mut text = String::new();
    if let Err(error) = TextReader::new(bytes.as_slice()).read_to_string(&mut text) {
        let line = text.matches('\n').count() + 1;
        return Err(io::Error::new(error.kind(), format!("line {line}: {error}")));
    }
    Ok(text)
}
