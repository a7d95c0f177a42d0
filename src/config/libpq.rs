//! Lists libpq's `PG*` variables, which supply the connection parameters that the database's URL omits. This file
//! neither reads the environment nor interprets the values; `url/database` interprets them, and refuses a demand that
//! outboxd cannot meet.

use super::Secret;

/// libpq trusts only the CAs in this file, unless `sslrootcert` names others. If the file exists, its path is passed on
/// like a variable of this name.
pub(super) const HOME_ROOT: &str = "~/.postgresql/root.crt";

/// libpq refuses the certificates that this file lists as revoked. It is passed on like [`HOME_ROOT`].
pub(super) const HOME_CRL: &str = "~/.postgresql/root.crl";

/// The variables that outboxd reads, each with libpq's keyword for the same parameter (PostgreSQL's manual, 34.15).
const VARIABLES: &[(&str, &str)] = &[
    ("PGHOST", "host"),
    ("PGPORT", "port"),
    ("PGDATABASE", "dbname"),
    ("PGUSER", "user"),
    ("PGPASSWORD", "password"),
    ("PGPASSFILE", "passfile"),
    ("PGAPPNAME", "application_name"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGOPTIONS", "options"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLSNI", "sslsni"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGTARGETSESSIONATTRS", "target_session_attrs"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGSERVICE", "service"),
    ("PGREQUIRESSL", "requiressl"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    // These two keywords are outboxd's own, and no URL can name them.
    (HOME_ROOT, "default_sslrootcert"),
    (HOME_CRL, "default_sslcrl"),
];

/// These variables affect a libpq connection, but make it no safer. outboxd does not support them.
const IGNORED: &[&str] = &["PGSERVICEFILE", "PGSSLMAXPROTOCOLVERSION", "PGTZ"];

/// These variables only make libpq insist on TLS, and a machine may set them for all users.
const MACHINE_WIDE: &[&str] = &["PGREQUIRESSL", "PGSSLCERTMODE", "PGSSLNEGOTIATION"];

/// libpq refuses these variables if they are empty, and so does outboxd, because a template may have lost a demand.
pub(super) const NEVER_EMPTY: &[&str] = &["PGSSLMODE", "PGCHANNELBINDING"];

/// With these variables, libpq encrypts or verifies more than the URL asks for. A service may set any parameter.
pub(crate) const DEMANDING_VARIABLES: &[&str] = &[
    "PGSSLMODE",
    "PGREQUIRESSL",
    "PGSSLROOTCERT",
    "PGCHANNELBINDING",
    "PGSSLNEGOTIATION",
    "PGSSLMINPROTOCOLVERSION",
    "PGSSLCERTMODE",
    "PGSSLCRL",
    "PGSSLCRLDIR",
    "PGGSSENCMODE",
    "PGREQUIREAUTH",
    "PGREQUIREPEER",
    "PGSERVICE",
];

/// Returns whether libpq uses this environment variable while outboxd ignores it. The program warns about such
/// variables.
pub(crate) fn is_ignored_variable(name: &str) -> bool {
    IGNORED.contains(&name)
}

/// Returns whether this variable suggests that the user means a database other than that of the packaged service.
pub(crate) fn suggests_own_database(name: &str) -> bool {
    (is_libpq_variable(name) || IGNORED.contains(&name)) && !MACHINE_WIDE.contains(&name)
}

/// A `PG*` variable with its value, which is used if the database's URL omits that parameter.
#[derive(Debug, Clone)]
pub(crate) struct Fallback {
    variable: &'static str,
    keyword: &'static str,
    value: Secret,
}

impl Fallback {
    /// Creates the fallback, or returns `None` if `variable` is not a `PG*` variable that outboxd reads.
    pub(crate) fn new(variable: &str, value: Secret) -> Option<Self> {
        let (variable, keyword) = VARIABLES.iter().find(|(name, _)| *name == variable)?;
        Some(Self { variable, keyword, value })
    }

    /// Returns the variable's name, such as `PGHOST`.
    pub(crate) fn variable(&self) -> &'static str {
        self.variable
    }

    /// Returns the name of the same parameter in a URL, such as `host`.
    pub(crate) fn keyword(&self) -> &'static str {
        self.keyword
    }

    /// Returns the variable's value.
    pub(crate) fn value(&self) -> &Secret {
        &self.value
    }
}

/// Returns whether `name` is a `PG*` variable that outboxd reads.
pub(crate) fn is_libpq_variable(name: &str) -> bool {
    VARIABLES.iter().any(|(variable, _)| *variable == name)
}
