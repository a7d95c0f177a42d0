//! Decides when the password command runs, takes the password from its output, and reports its failures without
//! revealing secrets. `shell.rs` runs the process.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::decode;
use crate::error::{Error, Kind, Result, Server};

use super::shell::{self, CommandEnd, CommandOutput, OUTPUT_MAX, SHELL};
use super::{jwt, lock_until};

/// The maximum length of a password in bytes. Access tokens have a few thousand bytes.
const PASSWORD_MAX: usize = 16 * 1024;

/// An error quotes at most this many lines from the end of the command's standard error.
const STDERR_LINES_MAX: usize = 5;
/// An error quotes at most this many characters of the command's standard error.
const STDERR_CHARS_MAX: usize = 400;

/// A word with at least this many characters that includes a digit may be a secret key, so errors hide it.
const KEY_CHARS_MIN: usize = 20;

/// The shell exits with this code if it cannot find the program.
const NOT_FOUND: i32 = 127;

/// A shell command that prints a password, with the result of its latest run.
pub(super) struct PasswordCommand {
    script: String,
    /// The name that errors use for the command. They never show the script, because it may hold a secret.
    pub(super) name: String,
    /// The password from the latest run. The mutex is held while the command runs, so that concurrent logins share one
    /// run: the command-line tools of cloud providers are expensive to start.
    last: Mutex<Option<Password>>,
}

#[derive(Clone)]
pub(super) struct Password {
    pub(super) text: String,
    pub(super) expires: Option<Instant>,
    /// A login that requested a password before this time reuses this password.
    shared_until: Instant,
}

impl PasswordCommand {
    pub(super) fn new(script: String, name: String) -> Self {
        Self { script, name, last: Mutex::default() }
    }

    /// Returns the password for a new login. The command runs unless the password from its latest run can be reused.
    pub(super) fn password(
        &self,
        server: Server,
        lifetime: Option<Duration>,
        deadline: Instant,
    ) -> Result<Password> {
        let requested_at = Instant::now();
        let mut last = lock_until(&self.last, deadline).ok_or_else(|| self.timed_out(server, ""))?;
        if let Some(password) = last.as_ref().filter(|password| requested_at < password.shared_until) {
            return Ok(password.clone());
        }

        let output = shell::run(&self.script, deadline).map_err(|error| {
            self.error(Kind::Unavailable, server, &format!("could not be run with {SHELL}: {error}"))
        })?;
        let previous = last.as_ref().map_or("", |password| &password.text);
        let text = self.extract_password(server, &output, previous)?;

        let now = Instant::now();
        let expires = expiry(&text, requested_at, lifetime);
        // Only database passwords are cached, because database sessions are replaced twice a minute. A broker
        // connection stays open for long, so it should start with a new token.
        let is_cached = server == Server::Database && lifetime.is_some();
        let shared_for = match expires {
            Some(expires) if is_cached => expires.saturating_duration_since(now) / 2,
            _ => Duration::ZERO,
        };
        let password = Password { text, expires, shared_until: now + shared_for };
        *last = Some(password.clone());
        Ok(password)
    }

    /// Discards the cached password, so that the next login runs the command again.
    pub(super) fn invalidate(&self) {
        if let Some(Some(password)) = lock_until(&self.last, Instant::now()).as_deref_mut() {
            password.shared_until = Instant::now();
        }
    }

    /// Returns the password that the command printed, or an error that explains the failure. `previous` is the password
    /// from the run before, which the error must not reveal either.
    fn extract_password(&self, server: Server, output: &CommandOutput, previous: &str) -> Result<String> {
        // Only the first line has to be text, because a password manager may print notes below it.
        let stdout = decode::lossy(&output.stdout);
        let stderr = || redacted_stderr(&decode::lossy(&output.stderr), &format!("{stdout} {previous}"));
        let unusable = |why: &str| {
            self.error(Kind::Denied, server, why)
                .with_remedy("make the command print only the password on its first line")
        };
        let failed = |why: &str| {
            self.error(Kind::Unavailable, server, &format!("{why}{}", stderr())).with_remedy(
                "to find the cause, run the command by hand as the system user that runs outboxd",
            )
        };

        match output.end {
            CommandEnd::TimedOut => Err(self.timed_out(server, &stderr())),
            CommandEnd::TooMuchOutput => Err(unusable(&format!("printed more than {OUTPUT_MAX} bytes"))),
            // Standard error is not quoted here: if a password was configured in place of the command, the shell's "not
            // found" message would reveal it.
            CommandEnd::Exited(status) if status.code() == Some(NOT_FOUND) => Err(self
                .error(Kind::Denied, server, "names a program that was not found")
                .with_remedy("install the program, or give its full path")),
            CommandEnd::Exited(status) if !status.success() => Err(failed(&format!("failed ({status})"))),
            // A pipeline such as `curl | jq` exits with 0 even if its server is down, so empty output counts as a
            // temporary failure.
            CommandEnd::Exited(_) if stdout.trim_ascii().is_empty() => Err(failed("printed no password")),
            CommandEnd::Exited(_) => {
                first_line(&stdout).map_err(|why| unusable(&format!("printed {why}{}", stderr())))
            }
        }
    }

    fn timed_out(&self, server: Server, stderr: &str) -> Error {
        self.error(Kind::Unavailable, server, &format!("did not end within open_timeout{stderr}"))
            .with_remedy(
                "make sure that the command does not wait for input; if it is just slow, raise open_timeout",
            )
    }

    fn error(&self, kind: fn(Server) -> Kind, server: Server, why: &str) -> Error {
        Error::new(kind(server), format!("no password for the {server}: {} {why}", self.name))
    }
}

/// Returns when a password expires: at the end of its configured lifetime or at its JWT expiry, whichever is earlier.
/// Returns `None` if neither is known.
pub(super) fn expiry(password: &str, issued: Instant, lifetime: Option<Duration>) -> Option<Instant> {
    let end_of_lifetime = lifetime.and_then(|lifetime| issued.checked_add(lifetime));
    end_of_lifetime.into_iter().chain(jwt::expires(password)).min()
}

/// Returns the first line of the output as the password. Spaces are not trimmed, because they may belong to the
/// password.
fn first_line(output: &str) -> std::result::Result<String, String> {
    match output.split(['\r', '\n']).next().unwrap_or_default() {
        "" => Err("an empty first line".into()),
        "{" | "[" => Err("JSON".into()),
        line if line.contains(char::REPLACEMENT_CHARACTER) => Err("a line that is not UTF-8".into()),
        line if line.len() > PASSWORD_MAX => Err(format!("a line of more than {PASSWORD_MAX} bytes")),
        line if line.contains(['\0', '\u{1b}']) => Err("a line with control characters".into()),
        line => Ok(line.into()),
    }
}

/// Formats the last lines of standard error for an error message. The shell's trace lines (`set -x`) are dropped. Words
/// that contain a word of `secrets`, or that look like a secret, are replaced by `(hidden)`.
fn redacted_stderr(stderr: &str, secrets: &str) -> String {
    let lines = stderr.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('+'));
    let last: Vec<_> = lines.rev().take(STDERR_LINES_MAX).collect();
    let is_secret = |word: &str| {
        word.len() > STDERR_CHARS_MAX
            || looks_secret(word)
            || secrets.split_whitespace().any(|secret| word.contains(secret))
    };
    let words = last.iter().rev().flat_map(|line| line.split_whitespace());
    let words = words.map(|word| if is_secret(word) { "(hidden)" } else { word });
    let text: String = words.flat_map(|word| word.chars().chain([' '])).take(STDERR_CHARS_MAX).collect();
    if text.is_empty() { text } else { format!(", and wrote {:?} to stderr", text.trim_end()) }
}

/// Returns whether a word looks like a key, a `name=value` pair, a secret in JSON, or a URL with credentials.
fn looks_secret(word: &str) -> bool {
    let json_keys = ["password\":\"", "secret\":\"", "token\":\""];
    let mut runs = word.split(|c: char| !c.is_ascii_alphanumeric() && !"+-_%~".contains(c));
    runs.any(|run| run.len() >= KEY_CHARS_MIN && run.contains(|c: char| c.is_ascii_digit()))
        || word.trim_matches('=').contains('=')
        || json_keys.iter().any(|key| word.to_lowercase().contains(key))
        || (word.contains("://") && word.contains('@'))
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;
    use crate::decode::from_windows;

    #[test]
    fn the_password_is_the_untrimmed_first_line_of_the_output() {
        for (output, password) in [("pw", "pw"), ("pw\r\nuser: x\n", "pw"), (" p@:/%41 é \n", " p@:/%41 é ")]
        {
            assert_eq!(first_line(output).as_deref(), Ok(password));
        }
        for output in ["", "\npw", "{\n", "p\0w", "\x1b[1mpw", &"x".repeat(PASSWORD_MAX + 1)] {
            assert!(first_line(output).is_err(), "{output:?}");
        }
    }

    /// Runs a command that prints `bytes`, and then runs `rest`.
    fn printing(bytes: &[u8], rest: &str) -> std::result::Result<String, String> {
        let octal: String = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
        let command = PasswordCommand::new(format!("printf '{octal}'; {rest}"), String::new());
        let password = command.password(Server::Broker, None, Instant::now() + Duration::from_secs(60));
        password.map(|password| password.text).map_err(|error| error.to_string())
    }

    #[test]
    fn output_in_the_encodings_of_windows_is_treated_like_plain_output() {
        for bytes in from_windows("pässe\n") {
            assert_eq!(printing(&bytes, "").as_deref(), Ok("pässe"));
            let error = printing(&bytes, "echo pässe has expired >&2; exit 1").unwrap_err();
            assert!(error.contains("(hidden) has expired"), "{error}");
        }
        for bytes in from_windows("\n") {
            assert!(printing(&bytes, "").unwrap_err().contains("printed no password"));
        }
    }

    #[test]
    fn only_the_first_line_of_the_output_has_to_be_text() {
        assert_eq!(printing(b"pw\nf\xfcr die Kasse\n", "").as_deref(), Ok("pw"));
        assert!(printing(b"p\xe4sse\n", "").unwrap_err().contains("not UTF-8"));
    }

    #[test]
    fn secrets_are_hidden_in_the_stderr_of_a_password_command() {
        for (stderr, expected) in [
            ("\nUnable to locate\ncredentials.\n", "Unable to locate credentials."),
            ("+ key other\nrefused 'hunter2'", "refused (hidden)"),
            ("bad eyJhbGciOiJIUzI1NiJ9.e30.x token", "bad (hidden) token"),
            ("https://a:b@idp secret=x AccessDeniedException", "(hidden) (hidden) AccessDeniedException"),
            (r#"sent {"Password":"pw"}"#, "sent (hidden)"),
            ("1\n2\n3\n4\n5\n6\u{1b}", "2 3 4 5 6\u{1b}"),
        ] {
            assert_eq!(redacted_stderr(stderr, "hunter2\n"), format!(", and wrote {expected:?} to stderr"));
        }
        assert!(redacted_stderr(&"word ".repeat(1000), "").len() < STDERR_CHARS_MAX + 30);
    }

    fn password_from(command: &PasswordCommand, server: Server, lifetime: Option<Duration>) -> String {
        command.password(server, lifetime, Instant::now() + Duration::from_secs(60)).unwrap().text
    }

    #[test]
    fn a_password_is_cached_only_for_database_logins_and_only_until_it_expires() {
        let (hour, instant) = (Some(Duration::from_secs(3600)), Some(Duration::from_nanos(1)));
        for (server, lifetime, is_reused) in [
            (Server::Database, hour, true),
            (Server::Database, instant, false),
            (Server::Database, None, false),
            (Server::Broker, hour, false),
        ] {
            let command = PasswordCommand::new("echo $$".into(), String::new());
            let first = password_from(&command, server, lifetime);
            assert_eq!(
                first == password_from(&command, server, lifetime),
                is_reused,
                "{server} {lifetime:?}"
            );
        }
    }

    #[test]
    fn concurrent_logins_share_one_run_of_the_password_command() {
        let command = PasswordCommand::new("sleep 3; echo $$".into(), String::new());
        let together = Barrier::new(2);
        let open = || {
            together.wait();
            password_from(&command, Server::Database, None)
        };
        thread::scope(|scope| {
            let other = scope.spawn(open);
            assert_eq!(open(), other.join().unwrap());
        });
    }

    #[test]
    fn the_previous_password_is_hidden_in_the_stderr_of_a_later_run() {
        let mut command = PasswordCommand::new("echo hunter2".into(), String::new());
        password_from(&command, Server::Broker, None);
        command.script = "echo hunter2 has expired >&2; exit 1".into();
        let deadline = Instant::now() + Duration::from_secs(60);
        let error = command.password(Server::Broker, None, deadline).err().unwrap();
        assert!(error.to_string().contains("(hidden) has expired"), "{error}");
    }
}
