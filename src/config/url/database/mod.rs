//! Parses the database's URL and the `PG*` variables into a [`DatabaseAddress`]. Connecting is the job of
//! `outbox/connect`. Errors from this module must never quote a value from the URL.

mod demands;
mod keywords;
mod parameters;
pub(crate) mod socket;
pub(crate) mod tls;

use core::net::IpAddr;
use std::error::Error as _;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use postgres::config::SslMode;

use crate::config::url::{PATH_EXPECTED, is_file_content, is_key_or_certificate, with_encoding_hint};
use crate::config::{Database, Fallback, Login, LoginNames, environment};
use crate::error::{Error, Kind, Result};

use keywords::Parameters;
use parameters::FORM;
use socket::SocketOptions;
use tls::{TlsMode, TlsOptions};

/// The connection parameters that apply unless the URL overrides them.
const DEFAULTS: &str = "application_name=outboxd";

const DEFAULT_PORT: u16 = 5432;

/// The parsed URL of the database, with everything that is needed to open a session.
#[derive(Clone)]
pub(crate) struct DatabaseAddress {
    /// The servers to try, in this order.
    pub(crate) servers: Vec<DatabaseServer>,
    /// The time limit for connecting to one server, if the URL sets `connect_timeout`.
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) target: SessionAttrs,
    /// The options for the `postgres` client. The host, the port and the password are added for each attempt to
    /// connect.
    pub(crate) options: postgres::Config,
    pub(crate) tls: TlsOptions,
    /// The session's search path, from a URL parameter such as `schema` or `currentSchema`.
    pub(crate) search_path: Option<String>,
    pub(crate) password: Option<String>,
    /// The environment variable that supplied the password, if the URL has no password.
    pub(crate) password_variable: Option<&'static str>,
    pub(crate) password_file: Option<PathBuf>,
    /// These names are set only in an address that was parsed for a login.
    pub(crate) names: LoginNames,
}

/// One of the servers that the URL lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DatabaseServer {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(crate) host: String,
    /// The IP address from `hostaddr`. If it is set, the client connects to it, and does not resolve `host`. TLS still
    /// verifies `host`, unless that is a socket directory.
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

/// The kind of server that the URL asks for with `target_session_attrs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionAttrs {
    Any,
    ReadWrite,
    Primary,
    ReadOnly,
}

impl SessionAttrs {
    /// Parses `target_session_attrs`. With several servers the default is `read-write`, because events cannot be
    /// settled on a standby.
    pub(crate) fn parse(text: Option<&str>, servers: usize) -> std::result::Result<Self, String> {
        match text {
            None if servers > 1 => Ok(Self::ReadWrite),
            None | Some("any") => Ok(Self::Any),
            Some("read-write") => Ok(Self::ReadWrite),
            Some("primary") => Ok(Self::Primary),
            Some("read-only") => Ok(Self::ReadOnly),
            Some(_) => Err("target_session_attrs: expected any, read-write, primary or read-only".into()),
        }
    }
}

impl std::fmt::Display for DatabaseServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl std::fmt::Display for DatabaseAddress {
    /// Writes the hosts, the ports and the database's name, and never the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let servers: Vec<_> = self.servers.iter().map(DatabaseServer::to_string).collect();
        // The name defaults to the user's, which includes the password if the URL has `user%3Apassword`.
        let database = self.options.get_dbname().or(self.database().split(':').next());
        write!(f, "{}/{}", servers.join(","), database.unwrap_or_default())
    }
}

impl DatabaseAddress {
    /// Parses the current URL of a configuration, with its `PG*` variables.
    ///
    /// # Errors
    /// The URL is invalid.
    pub(crate) fn of(database: &Database) -> Result<Self> {
        Self::parse(&database.url.current(), &database.fallbacks)
            .map_err(|reason| Error::new(Kind::Configuration, format!("database_url: {reason}")))
    }

    /// Parses the URL for one login. The output of a password command replaces the URL's password.
    pub(crate) fn for_login(login: &Login, fallbacks: &[Fallback]) -> Result<Self> {
        let mut address = Self::parse(&login.url, fallbacks).map_err(|reason| login.invalid(reason))?;
        address.names = login.names();
        if let Some(password) = &login.password {
            // A server that takes tokens asks for the token itself, so an impostor could log in with it.
            if !address.tls.is_mode_chosen && address.servers.iter().any(DatabaseServer::is_tcp) {
                return Err(login.invalid(
                    "has no sslmode, so the password command's output could go to a server that nobody has \
                    verified; add sslmode=verify-full, or sslmode=disable for a proxy on this machine",
                ));
            }
            address.password = Some(password.clone());
            address.password_variable = None;
        }
        Ok(address)
    }

    /// Returns whether the URL itself contains a password.
    pub(crate) fn has_password(url: &str) -> bool {
        parameters::parse(url).is_ok_and(|parameters| parameters.contains_key("password"))
    }

    /// Parses a database URL or a `keyword=value` string. The fallbacks supply the parameters that the text omits.
    ///
    /// # Errors
    /// The error says what is wrong with the text, and quotes no value from it.
    pub(crate) fn parse(url: &str, fallbacks: &[Fallback]) -> std::result::Result<Self, String> {
        // A pasted key has spaces and `=`, which the parser would blame.
        let mut parameters = parameters::parse(url).map_err(|reason| {
            if is_key_or_certificate(url) {
                format!("sslrootcert, sslcert or sslkey: {PATH_EXPECTED}")
            } else {
                with_encoding_hint(reason, url)
            }
        })?;

        let mut used = Vec::new();
        for fallback in fallbacks {
            if !parameters.contains_key(fallback.keyword()) {
                demands::reject_other_server(fallback)?;
                let value = keywords::as_libpq(fallback.keyword(), fallback.value().expose().into());
                parameters.insert(fallback.keyword(), value);
                used.push((fallback.keyword(), fallback.variable()));
            }
        }

        // Like libpq, outboxd goes without a client certificate if PGSSLCERT names no file. Images set that variable
        // for all their environments. A URL is written for one of them, so its `sslcert` must exist.
        let is_missing = |path: &String| !is_file_content(path) && environment::is_missing(path);
        if used.iter().any(|(keyword, _)| *keyword == "sslcert")
            && parameters.get("sslcert").is_some_and(is_missing)
        {
            parameters.remove("sslcert");
            parameters.remove("sslkey");
        }

        let mut address = Self::read(parameters).map_err(|reason| {
            // Name the variables that may have caused the error. PGPASSWORD and PGPASSFILE never make an address
            // invalid, so they are left out, as are the home folder's files.
            let suspects: Vec<_> = used
                .iter()
                .filter(|(keyword, _)| !matches!(*keyword, "password" | "passfile"))
                .map(|(_, variable)| *variable)
                .filter(|variable| variable.starts_with("PG"))
                .collect();
            if suspects.is_empty() {
                return reason;
            }
            format!("{reason} (these environment variables also apply: {})", suspects.join(", "))
        })?;
        address.password_variable =
            used.iter().find(|(keyword, _)| *keyword == "password").map(|(_, variable)| *variable);
        Ok(address)
    }

    fn read(mut parameters: Parameters) -> std::result::Result<Self, String> {
        parameters::reject_misplaced_password(&parameters)?;
        let servers = take_servers(&mut parameters)?;
        let search_path = parameters.remove("search_path");

        demands::reject_empty(&parameters)?;
        let may_use_tls = servers.iter().any(DatabaseServer::is_tcp);
        if may_use_tls {
            tls::reject_file_content(&parameters)?;
        }
        let mut tls = TlsOptions::take(&mut parameters)?;
        if !may_use_tls {
            tls.mode = TlsMode::Disable;
        }
        demands::reject_unmet(&mut parameters, &servers, &tls)?;

        let password = parameters.remove("password");
        let password_file = parameters.remove("passfile").map(PathBuf::from);
        if parameters.remove("load_balance_hosts").is_some_and(|value| value != "disable") {
            return Err(
                "load_balance_hosts: expected disable, because outboxd always tries the hosts in the \
                listed order"
                    .into(),
            );
        }
        let target =
            SessionAttrs::parse(parameters.remove("target_session_attrs").as_deref(), servers.len())?;
        let socket = SocketOptions::take(&mut parameters)?;

        let mut options = postgres::Config::from_str(&client_text(&parameters)).map_err(|error| {
            // The client's underlying error is safe to show: it names the parameter, and never its value.
            error.source().map_or_else(|| FORM.into(), ToString::to_string)
        })?;
        // PostgreSQL rewrites all but printable ASCII in the name, and a changed name would look like a pooler.
        let is_unprintable = |c: char| !(' '..='~').contains(&c);
        if let Some(name) = options.get_application_name().map(|name| name.replace(is_unprintable, "?")) {
            options.application_name(&name);
        }
        options.ssl_mode(match tls.mode {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        });
        // Discard the server's notices. The client would log them, and a trigger's RAISE NOTICE may contain a payload.
        options.notice_callback(drop);
        socket.apply(&mut options);

        Ok(Self {
            servers,
            connect_timeout: socket.connect_timeout,
            target,
            options,
            tls,
            search_path,
            password,
            password_variable: None,
            password_file,
            names: LoginNames::default(),
        })
    }

    /// Adds a startup option that a pooler either rejects or drops. The query `sql::session::DIRECT` later looks for
    /// the option, to find out whether the session goes through a pooler.
    pub(crate) fn with_pooler_marker(mut self) -> Self {
        let options = self.options.get_options().unwrap_or_default();
        let options = format!("{options} -c outboxd.direct=on");
        self.options.options(options.trim());
        self
    }

    pub(crate) fn application_name(&self) -> &str {
        self.options.get_application_name().unwrap_or_default()
    }

    /// Returns the database's name. As in libpq, the name defaults to the user's name.
    pub(crate) fn database(&self) -> &str {
        self.options.get_dbname().or(self.options.get_user()).unwrap_or_default()
    }
}

impl DatabaseServer {
    pub(crate) fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    /// With `hostaddr`, the client connects by TCP even if the host is a socket directory, as it may be from `PGHOST`.
    fn is_tcp(&self) -> bool {
        !self.is_socket() || self.address.is_some()
    }

    /// Returns the server's name for TLS, or `None` if a session with this `mode` does not try TLS. PostgreSQL does not
    /// support TLS on Unix sockets. Beside a socket directory, the address in `hostaddr` is the name.
    pub(crate) fn tls_name(&self, mode: TlsMode) -> Option<String> {
        match (mode, self.is_socket()) {
            (TlsMode::Disable, _) => None,
            (_, true) => self.address.map(|address| address.to_string()),
            (_, false) => Some(self.host.clone()),
        }
    }
}

impl Database {
    /// Returns the servers as `host:port/database`, or an empty text if the URL is invalid.
    pub(crate) fn describe(&self) -> String {
        DatabaseAddress::of(self).map(|address| address.to_string()).unwrap_or_default()
    }
}

/// Removes `host`, `hostaddr` and `port` from the parameters, and combines them into the list of servers.
fn take_servers(parameters: &mut Parameters) -> std::result::Result<Vec<DatabaseServer>, String> {
    let mut take_list = |name: &str| match parameters.remove(name) {
        Some(text) => text.split(',').map(|entry| entry.trim().to_owned()).collect(),
        None => Vec::new(),
    };
    let hosts = take_list("host");
    let addresses = take_list("hostaddr");
    let ports = take_list("port");

    let count = hosts.len().max(addresses.len());
    // Without a host, libpq would connect to the local server. outboxd does not guess, and requires a host.
    if count == 0 {
        return Err(format!("names no host: {FORM}"));
    }
    // A host with these characters is probably credentials or several parameters. Reject it, because host names appear
    // in logs.
    let is_no_name = |host: &String| host.contains(['@', '=', ';', ' ']) || host.matches(':').count() == 1;
    if hosts.iter().any(|host| !host.starts_with('/') && is_no_name(host)) {
        return Err("host: expected only a host name, an IP address or the directory of a Unix socket".into());
    }
    if !(addresses.is_empty() || hosts.is_empty() || addresses.len() == hosts.len()) {
        return Err(
            "host and hostaddr have different numbers of entries; give one address for each host".into()
        );
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(
            "host and port have different numbers of entries; give one port, or one for each host".into()
        );
    }

    let mut servers = Vec::new();
    for index in 0..count {
        let address = addresses.get(index).filter(|address| !address.is_empty());
        let Some(host) = hosts.get(index).filter(|host| !host.is_empty()).or(address) else {
            return Err(format!("names an empty host: {FORM}"));
        };
        let address = match address {
            Some(address) => Some(address.parse().map_err(|_| "hostaddr: expected an IP address")?),
            None => None,
        };
        let port = match ports.get(index).or(ports.first()).filter(|port| !port.is_empty()) {
            Some(port) => port.parse().map_err(|_| "port: expected a number up to 65535")?,
            None => DEFAULT_PORT,
        };
        servers.push(DatabaseServer { host: host.clone(), address, port });
    }
    Ok(servers)
}

/// Formats the parameters as a `keyword='value'` string for the `postgres` client. The defaults come first, because a
/// later value overrides an earlier one.
fn client_text(parameters: &Parameters) -> String {
    let mut pairs = vec![DEFAULTS.to_owned()];
    for (name, value) in parameters {
        pairs.push(format!("{name}='{}'", value.replace('\\', r"\\").replace('\'', r"\'")));
    }
    pairs.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;

    fn parse(url: &str) -> std::result::Result<DatabaseAddress, String> {
        DatabaseAddress::parse(url, &[])
    }

    fn fallback(variable: &str, value: &str) -> Fallback {
        Fallback::new(variable, Secret::new(value)).unwrap()
    }

    #[test]
    fn errors_for_invalid_urls_never_quote_the_url() {
        for good in [
            "postgres://u:secret@h:5432/d",
            "postgresql://u@h1,h2/d",
            "host=/var/run/postgresql user=u",
            "postgres://u:a%40b@h/d",
            "postgres://u:a/b@h/d",
            "postgres://u@h1:1,h2:2/d?target_session_attrs=primary&connect_timeout=3&keepalives_count=2",
            "host=h hostaddr=127.0.0.1 password='a\\' b'",
        ] {
            assert_eq!(parse(good).map(|_| ()), Ok(()), "{good}");
        }
        for bad in [
            "mysql://u:secret@h/d",
            "postgres://",
            "postgres:///secret",
            "postgres://u:secret@h1,,h2/d",
            "postgres://u:secret@h:99999/d",
            "postgres://u:secret@h/d?nope=1",
            "postgres://u:secret@h/d?connect_timeout=secret",
            "postgres://u:secret@h/d?target_session_attrs=secret",
            "postgres://u:secret@h/d?load_balance_hosts=random",
            "postgres://u:sec@secret@h/d",
            "host=h hostaddr=secret",
            "host=h,i port=1,2,3 password=secret",
            "secret",
            "host=h password=a secret=c",
        ] {
            let reason = parse(bad).map(|_| ()).unwrap_err();
            assert!(!reason.contains("secret"), "{bad}: {reason}");
        }
    }

    #[test]
    fn socket_options_have_the_units_of_libpq() {
        let ms = |duration: Duration| duration.as_millis();
        for (query, expected) in [
            ("", (None, 10_000, Some(5_000), Some(3), Some(10_000))),
            ("tcp_user_timeout=5000", (None, 10_000, Some(5_000), Some(3), Some(5_000))),
            ("tcp_user_timeout=1&tcp_user_timeout=%20250", (None, 10_000, Some(5_000), Some(3), Some(250))),
            ("tcp_user_timeout=0&connect_timeout=0", (None, 10_000, Some(5_000), Some(3), Some(0))),
            ("tcp_user_timeout=-1&connect_timeout=-1", (None, 10_000, Some(5_000), Some(3), Some(0))),
            (
                "connect_timeout=3&keepalives_idle=7&keepalives_interval=2&keepalives_count=9",
                (Some(3_000), 7_000, Some(2_000), Some(9), Some(10_000)),
            ),
            (
                "keepalives_idle=0&keepalives_interval=0&keepalives_count=0",
                (None, 7_200_000, None, None, Some(10_000)),
            ),
        ] {
            let DatabaseAddress { connect_timeout, options, .. } =
                parse(&format!("postgres://h/d?{query}")).unwrap();
            let found = (
                connect_timeout.map(ms),
                ms(options.get_keepalives_idle()),
                options.get_keepalives_interval().map(ms),
                options.get_keepalives_retries(),
                options.get_tcp_user_timeout().copied().map(ms),
            );
            assert_eq!(found, expected, "{query}");
        }
        for value in ["10s", "1.5", "2147483648"] {
            let reason = parse(&format!("host=h tcp_user_timeout={value}")).map(|_| ()).unwrap_err();
            assert_eq!(reason, "tcp_user_timeout: expected a whole number of milliseconds");
        }
    }

    #[test]
    fn servers_are_described_without_credentials() {
        for (url, expected) in [
            ("postgres://u:secret@h:5433/d", "h:5433/d"),
            ("postgres://u:secret@h1:1,h2/", "h1:1,h2:5432/u"),
            ("postgres://[::1]/d", "[::1]:5432/d"),
        ] {
            assert_eq!(parse(url).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn pg_variables_fill_in_only_the_parts_that_the_url_omits() {
        let fallbacks = [
            fallback("PGHOST", "elsewhere"),
            fallback("PGPORT", "7"),
            fallback("PGDATABASE", "other"),
            fallback("PGPASSWORD", "word"),
        ];
        for (url, expected, password) in [
            ("", "elsewhere:7/other", "word"),
            ("postgres:///d", "elsewhere:7/d", "word"),
            ("postgres://u:own@h/d", "h:7/d", "own"),
            ("postgres://h:1", "h:1/other", "word"),
        ] {
            let address = DatabaseAddress::parse(url, &fallbacks).unwrap();
            assert_eq!(
                (address.to_string().as_str(), address.password.as_deref()),
                (expected, Some(password))
            );
        }
        let wrong = [fallback("PGSSLMODE", "secret")];
        let reason = DatabaseAddress::parse("postgres://h/d", &wrong).map(|_| ()).unwrap_err();
        assert!(reason.contains("PGSSLMODE") && !reason.contains("secret"), "{reason}");
        assert!(DatabaseAddress::parse("postgres://h/d?sslmode=disable", &wrong).is_ok());
        // The error does not blame a variable that cannot have caused it.
        let file = [fallback("PGPASSFILE", "/x")];
        let reason = DatabaseAddress::parse("postgres://h/d?sslmode=no", &file).map(|_| ()).unwrap_err();
        assert!(reason.contains("sslmode") && !reason.contains("PGPASSFILE"), "{reason}");
    }

    #[test]
    fn several_hosts_default_to_target_session_attrs_read_write() {
        for (url, expected) in [
            ("postgres://h/d", SessionAttrs::Any),
            ("postgres://h1,h2/d", SessionAttrs::ReadWrite),
            ("postgres://h1,h2/d?target_session_attrs=any", SessionAttrs::Any),
            ("postgres://h/d?target_session_attrs=primary", SessionAttrs::Primary),
        ] {
            assert_eq!(parse(url).unwrap().target, expected, "{url}");
        }
    }

    #[test]
    #[cfg(feature = "tls")]
    fn a_variable_takes_the_same_values_as_its_parameter_in_the_url() {
        let meaning =
            |address: DatabaseAddress| (address.tls, address.target, address.options.get_channel_binding());
        for (variable, parameter, value) in [
            ("PGSSLMODE", "sslmode", "no-verify"),
            ("PGSSLMODE", "sslmode", "VerifyFull"),
            ("PGSSLMODE", "sslmode", "false"),
            ("PGCHANNELBINDING", "channel_binding", "Require"),
            ("PGTARGETSESSIONATTRS", "target_session_attrs", "master"),
        ] {
            let of_variable =
                DatabaseAddress::parse("postgres://h/d", &[fallback(variable, value)]).map(meaning);
            let of_url = parse(&format!("postgres://h/d?{parameter}={value}")).map(meaning).unwrap();
            assert_eq!(of_variable, Ok(of_url), "{variable}={value}");
        }
    }
}
