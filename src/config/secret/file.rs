//! Reads files that may hold secrets. Its errors never quote their content.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use crossbeam_channel::bounded;

use super::lock_until;

/// Most bytes of a secret; this also bounds `/dev/zero`.
const SECRET_MAX: u64 = 64 * 1024;

/// Where systemd keeps its copies of credentials.
const SYSTEMD_COPIES: &str = "/run/credentials";

/// A file with a URL that may change.
pub(super) struct UrlFile {
    path: PathBuf,
    last: Mutex<String>,
    /// Held while it is read, so that a file system that hangs costs one thread at most.
    reading: Mutex<()>,
}

impl UrlFile {
    pub(super) fn new(path: PathBuf, url: String) -> Self {
        Self { path, last: Mutex::new(url), reading: Mutex::default() }
    }

    /// Whether it is a copy that systemd made at the start, which does not follow its original.
    pub(super) fn is_systemd_copy(&self) -> bool {
        self.path.starts_with(SYSTEMD_COPIES)
    }

    /// The URL of the last read that worked.
    pub(super) fn last(&self) -> String {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads it again, on a thread that is left behind at the deadline.
    pub(super) fn refresh(self: &Arc<Self>, deadline: Instant) -> io::Result<()> {
        let (file, (sender, done)) = (Arc::clone(self), bounded(1));
        thread::Builder::new()
            .name("outboxd-secret".into())
            .spawn(move || drop(sender.send(file.read(deadline))))?;
        done.recv_deadline(deadline).map_err(|_| ErrorKind::TimedOut)?
    }

    fn read(&self, deadline: Instant) -> io::Result<()> {
        let _reading = lock_until(&self.reading, deadline).ok_or(ErrorKind::TimedOut)?;
        if !fs::metadata(&self.path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let url = read_line(&self.path)?;
        // `echo URL > file` leaves it empty for a moment.
        if url.is_empty() {
            return Err(io::Error::other("it is empty"));
        }
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = url;
        Ok(())
    }
}

/// The secret in a file, without the blanks and line ends that editors and `echo` leave around it.
pub(super) fn read_line(path: &Path) -> io::Result<String> {
    let text = read_text(path, SECRET_MAX)?.trim_ascii().to_owned();
    // What follows the first line would become part of a name that is shown.
    if text.contains(['\r', '\n']) {
        return Err(io::Error::other("more than one line"));
    }
    Ok(text)
}

/// The text of a file that has at most so many bytes.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("more than {bytes_max} bytes")));
    }
    // UTF-16's byte order marks.
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(io::Error::other(
            "it is UTF-16, as PowerShell and some editors write it; save it as UTF-8",
        ));
    }
    io::read_to_string(bytes.as_slice())
}
