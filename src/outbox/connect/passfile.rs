//! The password file, as libpq has it: lines of `host:port:database:user:password`, in which `*` stands for anything
//! and a backslash keeps a `:` or a backslash. Read anew for every session, so that a changed password is found.

use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::text::unescaped;

/// Far more than a password file has.
const FILE_MAX: u64 = 1024 * 1024;

/// libpq's default folder for sockets is one of these, depending on its build.
const DEFAULT_FOLDERS: [&str; 3] = ["/var/run/postgresql", "/run/postgresql", "/tmp"];

/// Whose password is looked for.
pub(crate) struct PasswordKey<'a> {
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    pub(crate) database: &'a str,
    pub(crate) user: &'a str,
}

/// The password of the first line that fits; none when there is no file.
///
/// # Errors
/// No line fits, or the file is ignored. Like libpq, we ignore a file that others may read.
pub(crate) fn password(path: &Path, key: &PasswordKey<'_>) -> Result<Option<String>, String> {
    let ignored = |why: String| format!("the password file {} is ignored: {why}", path.display());
    // Looked at before it is opened: opening a pipe would wait for a writer.
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {
            return Ok(None);
        }
        Err(error) => return Err(ignored(error.to_string())),
    };
    if !metadata.is_file() {
        return Err(ignored("it is no plain file".into()));
    }
    let file = fs::File::open(path).map_err(|error| ignored(error.to_string()))?;
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(ignored("others may read it; its mode must be 0600".into()));
    }
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes).map_err(|error| ignored(error.to_string()))?;
    // A comment in another encoding must not spoil the other lines.
    match find(&String::from_utf8_lossy(&bytes), key) {
        Some(password) => Ok(Some(password)),
        None => Err(format!(
            "no line of the password file {} is for host {}, port {}, database {} and user {}",
            path.display(),
            key.host,
            key.port,
            key.database,
            if key.user.is_empty() { "(none: the address must name one)" } else { key.user },
        )),
    }
}

fn find(text: &str, key: &PasswordKey<'_>) -> Option<String> {
    // libpq looks up a socket by its folder, and the default folder as `localhost`.
    let is_named = text.lines().any(|line| field(line).0 == key.host);
    let is_default = DEFAULT_FOLDERS.contains(&key.host) && !is_named;
    let found = find_host(text, if is_default { "localhost" } else { key.host }, key);
    // Files that say `localhost` for another folder keep working.
    found.or_else(|| find_host(text, "localhost", key).filter(|_| key.host.starts_with('/')))
}

fn find_host(text: &str, host: &str, key: &PasswordKey<'_>) -> Option<String> {
    let port = key.port.to_string();
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut rest = line;
        for wanted in [host, &port, key.database, key.user] {
            let (field, after, any) = field(rest);
            if !any && field != wanted {
                return None;
            }
            rest = after?;
        }
        let (password, _, _) = field(rest);
        Some(password)
    })
}

/// A field up to its colon; what follows the colon, if there is one; whether the field is a bare `*`.
fn field(text: &str) -> (String, Option<&str>, bool) {
    let (value, rest) = unescaped(text, |c| c == ':');
    (value, rest.strip_prefix(':'), text.strip_suffix(rest) == Some("*"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        // Opening a pipe, or what never ends, would wait for ever.
        let key = PasswordKey { host: "h", port: 1, database: "d", user: "u" };
        assert!(password(Path::new("/dev/zero"), &key).unwrap_err().contains("no plain file"));
        assert_eq!(password(Path::new("/nowhere/at/all"), &key), Ok(None));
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
