//! Fetches the URL and the password for one login, and names the flag, variable, file or command that they came from.

use std::fmt::Display;
use std::time::{Duration, Instant};

use percent_encoding::percent_decode_str;

use crate::error::{Error, Kind, Result, Server};
use crate::text::{MOVE_COMMENT, NOT_EXPANDED, holds_comment, holds_variable};

use super::Secret;
use super::command::expiry;

/// A password longer than this may be the reason for a failed broker login. RabbitMQ 3.10 closes the connection, as it
/// does for a wrong password, if the login frame has more than 4096 bytes. About 200 bytes of that frame are not the
/// password.
const LONG_TOKEN_BYTES: usize = 3800;

/// The URL and the password for one attempt to log in.
pub(crate) struct Login {
    pub(crate) url: String,
    /// The password command's output, which replaces the password in the URL.
    pub(crate) password: Option<String>,
    /// The time at which the password expires. It is `None` if that time is unknown, or if a new login would get no
    /// newer password.
    pub(crate) expires: Option<Instant>,
    source: Secret,
    server: Server,
    /// The error from reading the URL's file for this login. If it is set, `url` is the last URL that could be read.
    read_error: Option<String>,
}

/// The words with which a remedy points to the settings of a login.
#[derive(Clone, Default)]
pub(crate) struct LoginNames {
    /// The place that the URL came from, such as `DATABASE_URL` or `--listen-url`.
    pub(crate) url: String,
    /// The remedy for a login that the server has refused.
    pub(crate) check_credentials: String,
}

impl Secret {
    /// Returns the credentials for one login. If the secret has a file or a password command, this reads the file and
    /// runs the command, all within `limit`.
    ///
    /// # Errors
    /// The password command failed or printed no usable password.
    pub(crate) fn login(&self, server: Server, limit: Duration) -> Result<Login> {
        let now = Instant::now();
        // The read gets only half of the limit, so that a hanging file system leaves time to connect with the last URL.
        let read_error = match &self.file {
            Some(file) => file.refresh(now + limit / 2).err().map(|error| error.to_string()),
            None => None,
        };

        let url = self.current();
        let (password, expires) = match &self.command {
            Some(command) => {
                let password = command.password(server, self.lifetime, now + limit)?;
                (Some(password.text), password.expires)
            }
            None => {
                let changing = if self.file.is_some() { password_in(&url) } else { None };
                (None, expiry(changing.unwrap_or_default(), now, self.lifetime))
            }
        };
        Ok(Login { url, password, expires, source: self.clone(), server, read_error })
    }
}

impl Login {
    /// Returns the error for a URL that cannot be parsed.
    pub(crate) fn invalid(&self, reason: impl Display) -> Error {
        let name = self.source.name.as_deref().map_or_else(|| self.variable().to_lowercase(), Into::into);
        // If the URL's file became invalid after the start, report a failed login and not a configuration error, so
        // that the relay treats it as an outage.
        let kind = if self.url == self.source.text { Kind::Configuration } else { Kind::Denied(self.server) };
        Error::new(kind, format!("{name}: {reason}"))
    }

    pub(crate) fn names(&self) -> LoginNames {
        let name = self.name();
        let mut login = format!("user and password in {name}");
        if let Some(command) = &self.source.command {
            login = format!("the user in {name}, and the password from {}", command.name);
        } else if self.source.file.as_ref().is_some_and(|file| file.is_systemd_copy()) {
            login.push_str(
                "; if the credentials have changed, restart the service, because systemd loads them only at \
                 startup",
            );
        }

        if self.password.is_none() {
            login.push_str(encoding_hint(&self.url).unwrap_or_default());
        }
        let bytes = self.password.as_deref().or(password_in(&self.url)).map_or(0, str::len);
        if self.server == Server::Broker && bytes > LONG_TOKEN_BYTES {
            login = format!(
                "{login}; a token of {bytes} bytes may be too long for the broker (look for frame_too_large \
                 in its log)"
            );
        }
        LoginNames { url: name.into(), check_credentials: format!("check {login}") }
    }

    /// Adds to a connection error what may be wrong with the URL itself.
    ///
    /// It also discards the cached password after any error, because a pooler that rejects a password looks the same as
    /// an outage.
    pub(crate) fn explain(&self, mut error: Error) -> Error {
        let name = self.name();
        if let Some(command) = &self.source.command {
            command.invalidate();
        }
        if let Some(why) = &self.read_error {
            error = error.and(&format!(
                "{name} cannot be read now ({why}), so the login used the last URL that was read"
            ));
        }

        // A password may really hold `${NAME}`, so it is suspected only if the login was denied.
        let is_denied = matches!(error.kind(), Kind::Denied(_));
        let exempt_password = if is_denied { None } else { password_in(&self.url) };
        if holds_variable(&self.url.replacen(exempt_password.unwrap_or_default(), "", 1)) {
            error = error.and(&format!("{name} seems to contain an environment variable ({NOT_EXPANDED})"));
        }

        // A comment can become part of a URL's database name or last parameter, which only the server refuses. In
        // `keyword=value` text the parser refuses a comment, so a `#` that has come this far belongs to a value.
        let without_password = self.url.replacen(password_in(&self.url).unwrap_or_default(), "", 1);
        if !error.is_transient() && self.url.contains("://") && holds_comment(&without_password) {
            error = error.and(&format!("{name} seems to end with a comment ({MOVE_COMMENT})"));
        }
        error
    }

    fn name(&self) -> &str {
        self.source.name.as_deref().unwrap_or(self.variable())
    }

    fn variable(&self) -> &'static str {
        match self.server {
            Server::Database => "DATABASE_URL",
            Server::Broker => "AMQP_URL",
        }
    }
}

/// Returns the password in a URL, which may list several hosts. The password is not percent-decoded, because a JWT
/// contains no characters that need encoding.
fn password_in(url: &str) -> Option<&str> {
    let (_scheme, rest) = url.split_once("://")?;
    let (login, _hosts) = rest.split_once('@')?;
    login.split_once(':').map(|(_user, password)| password)
}

/// Returns advice if the server gets another password than the one that stands in the URL. A generated password that
/// was not encoded is then wrong.
fn encoding_hint(url: &str) -> Option<&'static str> {
    let (scheme, rest) = url.split_once("://")?;
    let in_query = rest.split(['?', '&']).find_map(|pair| pair.strip_prefix("password="));
    if scheme.split(':').next() == Some("jdbc") && in_query.is_some_and(|password| password.contains('+')) {
        return Some("; if the password itself has a + or a %, percent-encode it as %2B or %25");
    }
    let password = in_query.or(password_in(url))?;
    let is_changed = percent_decode_str(password).ne(password.bytes());
    is_changed.then_some("; if the password itself has a %, percent-encode it as %25")
}

#[cfg(test)]
mod tests {
    use std::time::{SystemTime, UNIX_EPOCH};

    use base64::prelude::*;

    use super::*;

    #[test]
    fn the_error_for_a_failed_login_warns_that_a_very_long_token_may_be_too_long() {
        for (bytes, expected) in [(3000, false), (5000, true)] {
            let secret = Secret::new(format!("amqp://u:{}@mq", "x".repeat(bytes)));
            let login = secret.login(Server::Broker, Duration::ZERO).unwrap();
            assert_eq!(login.names().check_credentials.contains("too long"), expected);
        }
    }

    #[test]
    fn a_login_error_suggests_a_restart_only_for_a_systemd_credential() {
        for (path, expected) in
            [("/run/credentials/x.service/amqp_url", true), ("/run/secrets/amqp_url", false)]
        {
            let (source, server) = (Secret::default().with_file(path.into()), Server::Broker);
            let login =
                Login { url: String::new(), password: None, expires: None, source, server, read_error: None };
            assert_eq!(login.names().check_credentials.contains("restart the service"), expected);
        }
    }

    #[test]
    fn a_login_expires_with_its_token_or_its_lifetime_whichever_is_first() {
        let hours = |count: u64| Duration::from_secs(count * 3600 + 1800);
        let exp_claim = (SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + hours(5)).as_secs();
        let token = format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(format!("{{\"exp\":{exp_claim}}}")));
        let fixed = Secret::new(format!("amqp://:{token}@mq1:1,mq2/shop"));
        let printing = |text: &str| {
            fixed.clone().with_named_command(format!("echo {text}"), "the password command".into())
        };
        for (secret, expected) in [
            (fixed.clone(), None),
            (fixed.clone().with_file("/nonexistent".into()), Some(5)),
            (printing(&token), Some(5)),
            (printing(&token).with_password_lifetime(hours(2)), Some(2)),
            (printing(&token).with_password_lifetime(hours(9)), Some(5)),
            (printing("opaque"), None),
            (printing("opaque").with_password_lifetime(hours(9)), Some(9)),
            (printing("opaque").with_password_lifetime(Duration::MAX), None),
        ] {
            let expires = secret.login(Server::Broker, Duration::from_secs(60)).unwrap().expires;
            assert_eq!(expires.map(|it| (it - Instant::now()).as_secs() / 3600), expected);
        }
    }

    #[test]
    fn a_login_error_names_percent_encoding_only_if_decoding_has_changed_the_password() {
        for (secret, expected) in [
            (Secret::new("amqp://u:Xk3%4eT9@mq"), true),
            (Secret::new("postgres://db/d?user=u&password=Xk3%4eT9"), true),
            (Secret::new("jdbc:postgresql://db/d?password=Xk3+T9"), true),
            (Secret::new("amqp://u:Xk3%T9+@mq/%2F"), false),
            (Secret::new("host=db password=Xk3%4eT9"), false),
            (
                Secret::new("amqp://u:Xk3%4eT9@mq")
                    .with_named_command("echo other".into(), "the password command".into()),
                false,
            ),
        ] {
            let login = secret.login(Server::Broker, Duration::from_secs(60)).unwrap();
            let told = login.names().check_credentials;
            assert_eq!((told.contains("%25"), told.contains("Xk3")), (expected, false), "{told}");
        }
    }
}
