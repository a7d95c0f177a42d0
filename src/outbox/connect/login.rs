//! Connects to one database server and logs in. The calls here block without a deadline, so they run only on a
//! session's own thread (`session.rs`).

use std::net::ToSocketAddrs;
use std::time::Duration;

use postgres::config::SslMode;
use postgres::{Client, NoTls};

use crate::config::url::database::tls::Protection;
use crate::config::url::database::{DatabaseAddress, DatabaseServer};
use crate::error::{Error, Kind, Result};
use crate::outbox::sql::{self, ClientExt, values};

use super::failure::{Connected, SCHEMA_AT_POOLER, failure, opening_failure};
use super::passfile::{self, PasswordKey};

/// Connects to one server and logs in, on the calling thread. `limit` bounds only the TCP connect, and not the login.
///
/// # Errors
/// No user is known, the server cannot be reached or rejects the login, a certificate file cannot be used, or a pooler
/// dropped the URL's schema.
pub(super) fn connect(
    address: &DatabaseAddress,
    server: &DatabaseServer,
    limit: Duration,
    what: &str,
) -> Result<(Client, Protection)> {
    let mut options = address.options.clone();
    // Without a user, the client takes the name of the process's user. It would report a missing name as an I/O error.
    if options.get_user().is_none() && whoami::username().is_err() {
        let why = "the URL names no user, and the user id of this process has no name";
        return Err(Error::new(Kind::Configuration, format!("{what} failed: {why}"))
            .with_remedy("name a user in the URL, as in postgres://USER@HOST/DATABASE, or in PGUSER"));
    }

    let Some(path) = &address.search_path else { return log_in(address, options, server, limit, what) };
    let log_in_and_check_path = |options| -> Result<Option<(Client, Protection)>> {
        let (mut client, protection) = log_in(address, options, server, limit, what)?;
        let rows = client.rows(sql::session::HAS_SEARCH_PATH, values![path]);
        let has_path = !rows.map_err(|error| failure(what, &error))?.is_empty();
        Ok(has_path.then_some((client, protection)))
    };
    // The URL's schema is set through the startup option `search_path`, which a pooler such as PgBouncer rejects or
    // drops. The schema `public` is usually the default already, so for that schema try without the option first.
    if path == "public" {
        if let Some(logged_in) = log_in_and_check_path(options.clone())? {
            return Ok(logged_in);
        }
    }

    let other_options = address.options.get_options().unwrap_or_default();
    let escaped_path = path.replace('\\', r"\\").replace(' ', r"\ ");
    options.options(&format!("{other_options} -c search_path={escaped_path}"));
    log_in_and_check_path(options)?.ok_or_else(|| {
        Error::new(
            Kind::Configuration,
            format!("{what} failed: search_path could not be set to the schema that the URL names"),
        )
        .with_remedy(SCHEMA_AT_POOLER)
    })
}

/// Finds the password and connects. If the login fails, the error says where the password came from.
fn log_in(
    address: &DatabaseAddress,
    mut options: postgres::Config,
    server: &DatabaseServer,
    limit: Duration,
    what: &str,
) -> Result<(Client, Protection)> {
    // The client verifies the server's certificate against the host that it is given.
    let tls_name = server.tls_name(address.tls.mode);
    options.host(tls_name.as_ref().unwrap_or(&server.host)).port(server.port).connect_timeout(limit);
    if let Some(ip) = server.address {
        options.hostaddr(ip);
    } else if !server.is_socket() {
        // The client applies the timeout to each IP address of the host name. Divide the limit, so that an unreachable
        // address leaves time for the next one.
        let addresses = (server.host.as_str(), server.port).to_socket_addrs().map_or(1, Iterator::count);
        options.connect_timeout(limit / u32::try_from(addresses.max(1)).unwrap_or(1));
    }

    let mut hint = None;
    if let Some(password) = &address.password {
        options.password(password);
        hint = address.password_variable.map(|variable| format!("the password was taken from {variable}"));
    } else if let Some(path) = &address.password_file {
        let key = PasswordKey {
            host: &server.host,
            port: server.port,
            database: address.database(),
            user: address.options.get_user().unwrap_or_default(),
        };
        match passfile::password(path, &key) {
            Ok(Some(password)) => {
                options.password(password);
                hint = Some(format!("the password was taken from the password file {}", path.display()));
            }
            Ok(None) => {}
            Err(why) => hint = Some(why),
        }
    }

    connect_with(address, &mut options, server, what).map_err(|error| match (hint, error.kind()) {
        (Some(why), Kind::Denied(_)) => {
            let text = format!("{error}; {why}");
            error.reworded(&text)
        }
        _ => error,
    })
}

fn connect_with(
    address: &DatabaseAddress,
    options: &mut postgres::Config,
    server: &DatabaseServer,
    what: &str,
) -> Result<(Client, Protection)> {
    let connected = if server.tls_name(address.tls.mode).is_none() {
        options.ssl_mode(SslMode::Disable).connect(NoTls).map(|client| (client, Protection::Plain))
    } else {
        connect_with_tls(options, address)?
    };
    connected.map_err(|error| opening_failure(what, &error, address))
}

#[cfg(feature = "tls")]
fn connect_with_tls(options: &postgres::Config, address: &DatabaseAddress) -> Result<Connected> {
    super::tls::connect(options, &address.tls)
}

/// Connects without TLS. In a build without TLS, the URL parser has already rejected every `sslmode` that requires it.
#[cfg(not(feature = "tls"))]
fn connect_with_tls(options: &postgres::Config, _: &DatabaseAddress) -> Result<Connected> {
    Ok(options.connect(NoTls).map(|client| (client, Protection::Plain)))
}
