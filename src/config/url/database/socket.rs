//! Parses the connect timeout, the TCP keepalive parameters and the TCP user timeout of a database URL, in libpq's
//! units.
//!
//! The values are passed to the `postgres` client through its typed setters and never as text, because different
//! releases of the client read the text in different units.

use std::time::Duration;

use super::keywords::Parameters;

// These defaults apply unless the URL overrides them. Keepalives detect a vanished server while the client waits for a
// response. The user timeout detects it while the client sends.
const KEEPALIVE_IDLE_S: u32 = 10;
const KEEPALIVE_INTERVAL_S: u32 = 5;
const KEEPALIVE_RETRIES: u32 = 3;
const USER_TIMEOUT_MS: u32 = 10_000;

/// Returns whether the URL itself sets `tcp_user_timeout`.
pub(crate) fn sets_user_timeout(url: &str) -> bool {
    super::parameters::parse(url).is_ok_and(|parameters| parameters.contains_key("tcp_user_timeout"))
}

/// The timeouts of a session's socket. A field is `None` if the system's default applies, which libpq writes as 0.
pub(super) struct SocketOptions {
    pub(super) connect_timeout: Option<Duration>,
    keepalive_idle: Option<Duration>,
    keepalive_interval: Option<Duration>,
    keepalive_retries: Option<u32>,
    user_timeout: Option<Duration>,
}

impl SocketOptions {
    /// Removes the socket's parameters from `parameters`, and parses them.
    ///
    /// # Errors
    /// A value is not a whole number. The error names the parameter, and never its value.
    pub(super) fn take(parameters: &mut Parameters) -> Result<Self, String> {
        let mut take_number = |keyword: &str, unit: &str, default: u32| {
            let number = match parameters.remove(keyword).map(|text| text.trim().parse::<i32>()) {
                None => default,
                // libpq treats a negative number as 0.
                Some(Ok(number)) => u32::try_from(number).unwrap_or(0),
                Some(Err(_)) => return Err(format!("{keyword}: expected a whole number of {unit}")),
            };
            Ok((number > 0).then_some(number))
        };
        let seconds = |count: u32| Duration::from_secs(count.into());
        let milliseconds = |count: u32| Duration::from_millis(count.into());

        Ok(Self {
            connect_timeout: take_number("connect_timeout", "seconds", 0)?.map(seconds),
            keepalive_idle: take_number("keepalives_idle", "seconds", KEEPALIVE_IDLE_S)?.map(seconds),
            keepalive_interval: take_number("keepalives_interval", "seconds", KEEPALIVE_INTERVAL_S)?
                .map(seconds),
            keepalive_retries: take_number("keepalives_retries", "probes", KEEPALIVE_RETRIES)?,
            user_timeout: take_number("tcp_user_timeout", "milliseconds", USER_TIMEOUT_MS)?.map(milliseconds),
        })
    }

    /// Applies all options except `connect_timeout`, which is set separately for each attempt to connect.
    pub(super) fn apply(&self, options: &mut postgres::Config) {
        // If no idle time is set, the client uses two hours, which is also Linux's default.
        if let Some(idle) = self.keepalive_idle {
            options.keepalives_idle(idle);
        }
        if let Some(interval) = self.keepalive_interval {
            options.keepalives_interval(interval);
        }
        if let Some(retries) = self.keepalive_retries {
            options.keepalives_retries(retries);
        }
        options.tcp_user_timeout(self.user_timeout.unwrap_or(Duration::ZERO));
    }
}
