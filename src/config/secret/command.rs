//! A password command: when it runs, what counts as its password, and what is told of a failure.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::error::{Error, Kind, Result, Server};

use super::shell::{self, End, OUTPUT_MAX, Ran, SHELL};
use super::{jwt, lock_by};

/// Most bytes of a password. Tokens have a few thousand.
const PASSWORD_MAX: usize = 16 * 1024;

/// How much of standard error is told: its last lines, cut to so many characters.
const TOLD_LINES: usize = 5;
const TOLD_CHARS: usize = 400;

/// So many letters and digits in a row may be a key.
const KEY_MIN: usize = 20;

/// The shell's exit code for a program that it does not find.
const NOT_FOUND: i32 = 127;

pub(super) struct PasswordCommand {
    script: String,
    /// What errors call it. The script itself may hold a secret.
    pub(super) name: String,
    /// Locked while it runs. Cloud tools are large, so sessions that open together share one run.
    last: Mutex<Option<Password>>,
}

#[derive(Clone)]
pub(super) struct Password {
    pub(super) text: String,
    pub(super) expires: Option<Instant>,
    /// A session that asks before this time gets it too.
    shared_until: Instant,
}

impl PasswordCommand {
    pub(super) fn new(script: String, name: String) -> Self {
        Self { script, name, last: Mutex::default() }
    }

    /// The password for a new session.
    pub(super) fn password(
        &self,
        server: Server,
        lifetime: Option<Duration>,
        deadline: Instant,
    ) -> Result<Password> {
        let asked = Instant::now();
        let mut last = lock_by(&self.last, deadline).ok_or_else(|| self.timed_out(server, ""))?;
        if let Some(password) = last.as_ref().filter(|it| asked < it.shared_until) {
            return Ok(password.clone());
        }
        let ran = shell::run(&self.script, deadline).map_err(|error| {
            self.error(Kind::Unavailable(server), &format!("could not be run with {SHELL}: {error}"))
        })?;
        let text = self.judge(server, &ran, last.as_ref().map_or("", |it| &it.text))?;
        let (now, expires) = (Instant::now(), expiry(&text, asked, lifetime));
        // Database sessions are replaced twice a minute. A broker session lasts, so it needs a new token.
        let is_kept = server == Server::Database && lifetime.is_some();
        let left = expires.filter(|_| is_kept).map_or(Duration::ZERO, |it| it.saturating_duration_since(now));
        Ok(last.insert(Password { text, expires, shared_until: now + left / 2 }).clone())
    }

    /// Makes the next session run the command.
    pub(super) fn forget(&self) {
        if let Some(Some(password)) = lock_by(&self.last, Instant::now()).as_deref_mut() {
            password.shared_until = Instant::now();
        }
    }

    fn judge(&self, server: Server, ran: &Ran, previous: &str) -> Result<String> {
        let said = || {
            let secrets = format!("{} {previous}", String::from_utf8_lossy(&ran.stdout));
            told(&String::from_utf8_lossy(&ran.stderr), &secrets)
        };
        let unusable = |why: &str| {
            self.error(Kind::Denied(server), why).with_remedy("its first line must be the password alone")
        };
        let failed = |why: &str| {
            self.error(Kind::Unavailable(server), &format!("{why}{}", said()))
                .with_remedy("try it by hand, as the relay's user")
        };
        match ran.end {
            End::TimedOut => Err(self.timed_out(server, &said())),
            End::TooMuchOutput => Err(unusable(&format!("printed more than {OUTPUT_MAX} bytes"))),
            // The shell's own words would repeat a password that was given in place of the command.
            End::Exited(status) if status.code() == Some(NOT_FOUND) => Err(self
                .error(Kind::Denied(server), "names a program that was not found")
                .with_remedy("install it, or give its full path")),
            End::Exited(status) if !status.success() => Err(failed(&format!("failed ({status})"))),
            // In `curl | jq`, a server that is down leaves no exit code.
            End::Exited(_) if ran.stdout.trim_ascii().is_empty() => Err(failed("printed no password")),
            End::Exited(_) => {
                first_line(&ran.stdout).map_err(|why| unusable(&format!("printed {why}{}", said())))
            }
        }
    }

    fn timed_out(&self, server: Server, said: &str) -> Error {
        self.error(Kind::Unavailable(server), &format!("did not end within open_timeout{said}"))
            .with_remedy("it cannot ask for input; if it is only slow, raise open_timeout")
    }

    fn error(&self, kind: Kind, why: &str) -> Error {
        Error::new(kind, format!("no password for the {}: {} {why}", kind.server(), self.name))
    }
}

/// When a password that was new at `issued` ends, as far as that is known.
pub(super) fn expiry(password: &str, issued: Instant, lifetime: Option<Duration>) -> Option<Instant> {
    lifetime.and_then(|it| issued.checked_add(it)).into_iter().chain(jwt::expires(password)).min()
}

/// Spaces are kept: they may belong to the password.
fn first_line(output: &[u8]) -> std::result::Result<String, String> {
    let line = output.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
    let line = std::str::from_utf8(line).map_err(|_| "a line that is not UTF-8")?;
    match line.trim_start_matches('\u{feff}') {
        "" => Err("an empty first line".into()),
        "{" | "[" => Err("JSON".into()),
        line if line.len() > PASSWORD_MAX => Err(format!("a line of more than {PASSWORD_MAX} bytes")),
        line if line.contains(['\0', '\u{1b}']) => Err("a line with control characters".into()),
        line => Ok(line.into()),
    }
}

/// The end of standard error, without a shell's trace, the words of `secrets`, and words that look like secrets.
fn told(stderr: &str, secrets: &str) -> String {
    let lines = stderr.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('+'));
    let last: Vec<_> = lines.rev().take(TOLD_LINES).collect();
    let is_secret = |word: &str| {
        word.len() > TOLD_CHARS
            || looks_secret(word)
            || secrets.split_whitespace().any(|it| word.contains(it))
    };
    let words = last.iter().rev().flat_map(|line| line.split_whitespace());
    let words = words.map(|word| if is_secret(word) { "(hidden)" } else { word });
    let text: String = words.flat_map(|word| word.chars().chain([' '])).take(TOLD_CHARS).collect();
    if text.is_empty() { text } else { format!(", and said {:?}", text.trim_end()) }
}

/// A key, a `name=value`, a secret in JSON, or a URL with a login.
fn looks_secret(word: &str) -> bool {
    let mut runs = word.split(|c: char| !c.is_ascii_alphanumeric() && !"+-_%~".contains(c));
    runs.any(|run| run.len() >= KEY_MIN && run.contains(|c: char| c.is_ascii_digit()))
        || word.trim_matches('=').contains('=')
        || ["password\":\"", "secret\":\"", "token\":\""].iter().any(|it| word.to_lowercase().contains(it))
        || (word.contains("://") && word.contains('@'))
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn the_password_is_the_first_line_as_it_is() {
        for (output, password) in [
            ("pw", "pw"),
            ("pw\r\nuser: x\n", "pw"),
            ("\u{feff}pw\n", "pw"),
            (" p@:/%41 é \n", " p@:/%41 é "),
        ] {
            assert_eq!(first_line(output.as_bytes()).as_deref(), Ok(password));
        }
        for output in [&b""[..], b"\npw", b"{\n", b"p\0w", b"\x1b[1mpw", b"\xff", &[b'x'; PASSWORD_MAX + 1]] {
            assert!(first_line(output).is_err(), "{output:?}");
        }
    }

    #[test]
    fn a_failure_is_told_without_secrets() {
        for (stderr, expected) in [
            ("\nUnable to locate\ncredentials.\n", "Unable to locate credentials."),
            ("+ key other\nrefused 'hunter2'", "refused (hidden)"),
            ("bad eyJhbGciOiJIUzI1NiJ9.e30.x token", "bad (hidden) token"),
            ("https://a:b@idp secret=x AccessDeniedException", "(hidden) (hidden) AccessDeniedException"),
            (r#"sent {"Password":"pw"}"#, "sent (hidden)"),
            ("1\n2\n3\n4\n5\n6\u{1b}", "2 3 4 5 6\u{1b}"),
        ] {
            assert_eq!(told(stderr, "hunter2\n"), format!(", and said {expected:?}"));
        }
        assert!(told(&"word ".repeat(1000), "").len() < TOLD_CHARS + 20);
    }

    fn ask(command: &PasswordCommand, server: Server, lifetime: Option<Duration>) -> String {
        command.password(server, lifetime, Instant::now() + Duration::from_secs(60)).unwrap().text
    }

    #[test]
    fn only_the_database_reuses_a_password_and_only_within_its_lifetime() {
        let (hour, instant) = (Some(Duration::from_secs(3600)), Some(Duration::from_nanos(1)));
        for (server, lifetime, is_reused) in [
            (Server::Database, hour, true),
            (Server::Database, instant, false),
            (Server::Database, None, false),
            (Server::Broker, hour, false),
        ] {
            let command = PasswordCommand::new("echo $$".into(), String::new());
            let first = ask(&command, server, lifetime);
            assert_eq!(first == ask(&command, server, lifetime), is_reused, "{server} {lifetime:?}");
        }
    }

    #[test]
    fn sessions_that_open_together_share_one_run() {
        let command = PasswordCommand::new("sleep 3; echo $$".into(), String::new());
        let together = Barrier::new(2);
        let open = || {
            together.wait();
            ask(&command, Server::Database, None)
        };
        thread::scope(|scope| {
            let other = scope.spawn(open);
            assert_eq!(open(), other.join().unwrap());
        });
    }
}
