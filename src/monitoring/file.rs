//! Writes the metrics file atomically: a reader sees the old text or the new one.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// At most this many bytes are read from the previous metrics file.
const READ_MAX: u64 = 256 * 1024;

/// Writes `text` to a temporary file in the same directory, and renames that file to `path`. The file is
/// world-readable, because the collector may run as another user and the metrics hold no secret. If `path` is a device,
/// a pipe or a symbolic link, such as `/dev/stdout`, it is not replaced and the call fails.
///
/// # Errors
/// If writing fails, returns a message that names the file and the reason.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    replace(path, text).map_err(|error| {
        format!("writing metrics_file {} failed: {error}", path.display().to_string().escape_debug())
    })
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    ensure_replaceable(path)?;

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // The temporary name ends with the process id. The textfile collector reads only `*.prom` files, and other
    // processes use a different id.
    let temporary = path.with_file_name(format!("{name}.{}", std::process::id()));
    let written = write_new(&temporary, text).and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written
}

/// Fails if the path exists and is not a regular file. The rename would replace a link itself. Following the link is no
/// better, because `/dev/stdout` may lead to a log file.
fn ensure_replaceable(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(entry) if entry.is_symlink() => Err(io::Error::other("the path is a symbolic link")),
        Ok(entry) if !entry.is_file() => Err(io::Error::other("the path exists and is not a regular file")),
        _ => Ok(()),
    }
}

fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let open = || OpenOptions::new().write(true).create_new(true).open(path);
    let mut file = match open() {
        // The temporary file was left behind by a killed process that had the same process id.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            open()?
        }
        opened => opened?,
    };
    file.write_all(text.as_bytes())?;
    file.set_permissions(Permissions::from_mode(0o644))
}

/// Returns the value of the unlabelled metric `name` in the existing metrics file, if it is there.
pub(super) fn last_value(path: &Path, name: &str) -> Option<f64> {
    ensure_replaceable(path).ok()?;
    let mut text = String::new();
    fs::File::open(path).ok()?.take(READ_MAX).read_to_string(&mut text).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_file_is_replaced_atomically_and_no_temporary_file_remains() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path();
        let path = folder.join("outboxd.prom");
        write(&path, "a 1\n").unwrap();
        let before = fs::File::open(&path).unwrap();
        // Simulate the half-written temporary file that a killed process leaves behind.
        fs::write(folder.join(format!("outboxd.prom.{}", std::process::id())), "half").unwrap();
        write(&path, "a 2\nb{c=\"d\"} 3\nbc 4\n").unwrap();
        let mut old = String::new();
        (&before).read_to_string(&mut old).unwrap();
        assert_eq!(old, "a 1\n", "a reader that opened the old file must still see the old text");
        assert_eq!((last_value(&path, "a"), last_value(&path, "b")), (Some(2.0), None));
        assert_eq!((last_value(&path, "bc"), last_value(folder, "a")), (Some(4.0), None));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
        assert_eq!(fs::read_dir(folder).unwrap().count(), 1);
        let nowhere = folder.join("none").join("x.prom");
        let error = write(&nowhere, "").unwrap_err();
        assert!(error.contains("none/x.prom failed: No such file"), "{error}");
        let socket = folder.join("socket");
        let _kept = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let error = write(&socket, "").unwrap_err();
        assert!(error.ends_with("failed: the path exists and is not a regular file"), "{error}");
        assert_eq!(
            (fs::metadata(&socket).unwrap().is_file(), fs::read_dir(folder).unwrap().count()),
            (false, 2)
        );
    }
}
