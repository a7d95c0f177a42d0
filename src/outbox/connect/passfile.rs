//! Looks up a password in libpq's password file (`~/.pgpass`). Each line is `host:port:database:user:password`, where
//! `*` matches anything and a backslash escapes a `:` or a backslash. The file is read again for every session, so that
//! a changed password takes effect.

use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::config::url::{PATH_EXPECTED, is_file_content};
use crate::decode::{self, NOT_TEXT};
use crate::text::split_unescaped;

/// At most this many bytes of the password file are read. A real password file is far smaller.
const FILE_MAX: u64 = 1024 * 1024;

/// libpq's default socket directory is one of these, depending on how libpq was built.
const DEFAULT_FOLDERS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// The values that a line of the password file must match.
pub(crate) struct PasswordKey<'a> {
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    pub(crate) database: &'a str,
    pub(crate) user: &'a str,
}

/// Returns the password of the first matching line, or `None` if the file does not exist.
///
/// # Errors
/// No line matches, the password is no text, or the file is ignored. Like libpq, this function ignores a file that
/// group or others can access.
pub(crate) fn password(path: &Path, key: &PasswordKey<'_>) -> Result<Option<String>, String> {
    let ignored = |why: String| format!("the password file {} is ignored: {why}", path.display());
    // Check the file's type before opening it, because opening a named pipe would block until a writer appears.
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(_) if is_content(&path.to_string_lossy()) => {
            return Err(format!("passfile or PGPASSFILE is ignored: {PATH_EXPECTED}"));
        }
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {
            return Ok(None);
        }
        Err(error) => return Err(ignored(error.to_string())),
    };
    if !metadata.is_file() {
        return Err(ignored("it is not a regular file".into()));
    }

    let file = fs::File::open(path).map_err(|error| ignored(error.to_string()))?;
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(ignored("other users have access to the file; its mode must be 0600".into()));
    }
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes).map_err(|error| ignored(error.to_string()))?;

    // Decode lossily, so that a comment in another encoding does not make the other lines unusable.
    match find(&decode::lossy(&bytes), key) {
        Some(password) if password.contains(char::REPLACEMENT_CHARACTER) => Err(ignored(NOT_TEXT.into())),
        Some(password) => Ok(Some(password)),
        // With `user%3Apassword` in the URL, the user's name includes the password, and so may the database's name.
        None if key.user.contains(':') => {
            Err(format!("no line of the password file {} matches", path.display()))
        }
        None => Err(format!(
            "no line of the password file {} matches host {}, port {}, database {} and user {}",
            path.display(),
            key.host,
            key.port,
            key.database,
            if key.user.is_empty() { "(none: the URL must name a user)" } else { key.user },
        )),
    }
}

/// Returns whether a text that should be a path is a file's content, such as a line with its five fields.
fn is_content(text: &str) -> bool {
    is_file_content(text) || text.split(':').count() >= 5
}

fn find(text: &str, key: &PasswordKey<'_>) -> Option<String> {
    // libpq looks up a Unix socket under its directory, and the default socket directory under `localhost`.
    let is_named = text.lines().any(|line| field(line).value == key.host);
    let is_default = DEFAULT_FOLDERS.contains(&key.host) && !is_named;
    let found = find_host(text, if is_default { "localhost" } else { key.host }, key);
    // As a last resort, a `localhost` line also matches any other socket directory, so that such files keep working.
    if found.is_none() && key.host.starts_with('/') {
        return find_host(text, "localhost", key);
    }
    found
}

fn find_host(text: &str, host: &str, key: &PasswordKey<'_>) -> Option<String> {
    let port = key.port.to_string();
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut rest = line;
        for wanted in [host, &port, key.database, key.user] {
            let field = field(rest);
            if !field.is_wildcard && field.value != wanted {
                return None;
            }
            rest = field.after_colon?;
        }
        let password = field(rest).value;
        Some(password)
    })
}

struct Field<'a> {
    value: String,
    /// The rest of the line, or `None` if no colon follows the field.
    after_colon: Option<&'a str>,
    /// True if the field is an unescaped `*`.
    is_wildcard: bool,
}

/// Parses the first field of `text`.
fn field(text: &str) -> Field<'_> {
    let (value, rest) = split_unescaped(text, |c| c == ':');
    Field { value, after_colon: rest.strip_prefix(':'), is_wildcard: text.strip_suffix(rest) == Some("*") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode::from_windows;

    const FILE: &str = "# host:port:database:user:password\n\
        db1:5432:app:relay:one\n\
        db2:*:*:relay:two:with a colon\n\
        ::1:1:a:b:never\n\
        \\:\\:1:5432:app:relay:six\n\
        db3:5432:app:re\\:lay:a\\:b\\\\c\n\
        localhost:5432:app:relay:socket\n\
        \\*:5432:app:relay:no star\n\
        short:5432\n\
        *:*:*:other:any\n";

    #[test]
    fn a_path_that_is_not_a_regular_file_is_not_opened() {
        // Opening a named pipe, or reading an endless device, could block for ever.
        let key = PasswordKey { host: "h", port: 1, database: "d", user: "u" };
        assert!(password(Path::new("/dev/zero"), &key).unwrap_err().contains("not a regular file"));
        assert_eq!(password(Path::new("/nowhere/at/all"), &key), Ok(None));
    }

    fn password_in(bytes: &[u8]) -> Result<Option<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        password(file.path(), &PasswordKey { host: "h", port: 1, database: "d", user: "u" })
    }

    #[test]
    fn a_password_file_from_windows_gives_the_same_password() {
        for bytes in from_windows("h:1:d:u:pässe\n*:*:*:*:other\n") {
            assert_eq!(password_in(&bytes), Ok(Some("pässe".into())));
        }
    }

    #[test]
    fn only_the_password_that_is_used_has_to_be_text() {
        assert_eq!(password_in(b"# f\xfcr uns\nx:1:d:u:\xe4\nh:1:d:u:pw\n"), Ok(Some("pw".into())));
        assert!(password_in(b"h:1:d:u:p\xe4sse\n").unwrap_err().contains(NOT_TEXT));
    }

    #[test]
    fn the_first_matching_line_gives_the_password() {
        let cases = [
            ("db1", 5432, "app", "relay", Some("one")),
            ("db1", 5433, "app", "relay", None),
            ("db1", 5432, "App", "relay", None),
            ("db2", 1, "x", "relay", Some("two")),
            ("::1", 5432, "app", "relay", Some("six")),
            ("db3", 5432, "app", "re:lay", Some(r"a:b\c")),
            ("/run/postgresql", 5432, "app", "relay", Some("socket")),
            ("short", 5432, "app", "relay", None),
            ("anywhere", 1, "x", "other", Some("any")),
        ];
        for (host, port, database, user, expected) in cases {
            let key = PasswordKey { host, port, database, user };
            assert_eq!(find(FILE, &key).as_deref(), expected, "{host}:{port}");
        }
    }
}
