//! Opens a connection for the application's own transactions, with the relay's login. None of the relay's session
//! settings may reach that connection.

use std::time::Duration;

use postgres::Client;

use crate::config::Settings;
use crate::config::url::database::{DatabaseAddress, socket};
use crate::error::{Error, Kind, Result};

use super::opener::SessionOpener;

impl Settings {
    /// Opens a connection to the database, for your own transactions. It logs in as the relay does, with the same TLS,
    /// client certificate, password file and password command. The broker is not contacted.
    ///
    /// If the URL lists several hosts, the connection goes to the first that takes writes, unless
    /// `target_session_attrs` says otherwise. The connection has none of the relay's timeouts, and no
    /// `application_name` unless the URL gives one. It sends TCP keepalives after 10 s unless the URL says otherwise,
    /// and discards the server's notices, which may quote a payload.
    ///
    /// ```no_run
    /// use outboxd::{NewEvent, Settings};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = Settings::builder("postgres://shop@db/shop?sslmode=verify-full", "amqps://shop@broker")
    ///     .set("database_password_command", "cat /run/secrets/database")
    ///     .build()?;
    /// let mut client = settings.connect()?;
    /// let mut tx = client.transaction()?;
    /// outboxd::append(&mut tx, &NewEvent::new("order.paid"))?;
    /// tx.commit()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// No suitable server accepted the login within `open_timeout`. A login that hangs keeps a thread until the server
    /// answers or the connection breaks.
    pub fn connect(&self) -> Result<Client> {
        SessionOpener::open_for_application(&self.database)
    }
}

/// Opens a connection as [`Settings::connect`] does, for a program that runs no relay and so has no broker's URL.
///
/// # Errors
/// The URL is invalid, or [`Settings::connect`] fails.
pub fn connect(database_url: &str) -> Result<Client> {
    // The builder demands a broker, but these settings serve only for the database's login.
    let settings = Settings::builder(database_url, "amqp://localhost").build();
    settings.map_err(|problems| Error::new(Kind::Configuration, problems.to_string()))?.connect()
}

/// Removes the defaults that suit only a relay from an address that was parsed from `url`.
pub(super) fn without_relay_defaults(mut address: DatabaseAddress, url: &str) -> DatabaseAddress {
    // A relay takes the hanging commits of sessions with this name for its own (`commits_hang` in `sql/session.sql`).
    if address.application_name() == "outboxd" {
        address.options.application_name("");
    }
    // This timeout would also end a large upload while the server waits for a lock, and so reads nothing.
    if !socket::sets_user_timeout(url) {
        address.options.tcp_user_timeout(Duration::ZERO);
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_applications_socket_has_a_user_timeout_only_if_the_url_gives_one() {
        for (url, seconds) in [("postgres://h/d", 0), ("postgres://h/d?tcp_user_timeout=10000", 10)] {
            let address = without_relay_defaults(DatabaseAddress::parse(url, &[]).unwrap(), url);
            assert_eq!(address.options.get_tcp_user_timeout(), Some(&Duration::from_secs(seconds)));
        }
    }
}
