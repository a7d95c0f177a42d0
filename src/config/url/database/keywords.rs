//! Translates the parameter names and values of other drivers (JDBC, Npgsql, Prisma and others) into libpq's keywords.
//!
//! An unknown parameter is rejected, because ignoring it would silently drop a behaviour that the user asked for.

use std::collections::BTreeMap;

use crate::config::url::{describe_parameter, is_among, is_same_name, names_password};
use crate::text::quote_identifier;

/// The value of each libpq keyword. If a keyword is repeated, its last value counts, except that repeated servers in a
/// URL's query form a list.
pub(crate) type Parameters = BTreeMap<&'static str, String>;

/// A name or a value as outboxd writes it, and the aliases that other drivers have for it.
type Spellings = (&'static str, &'static [&'static str]);

/// The supported keywords. All are libpq's keywords, except the last three.
const KEYWORDS: &[Spellings] = &[
    ("host", &["server"]),
    ("hostaddr", &[]),
    ("port", &[]),
    ("dbname", &["database", "db"]),
    ("user", &["username", "user_id", "uid"]),
    ("password", &["pwd", "psw"]),
    ("passfile", &[]),
    ("connect_timeout", &["timeout", "login_timeout"]),
    ("application_name", &[]),
    ("options", &[]),
    ("sslmode", &[]),
    ("sslrootcert", &["root_certificate"]),
    ("sslcert", &["ssl_certificate"]),
    ("sslkey", &[]),
    ("sslsni", &[]),
    ("sslnegotiation", &[]),
    ("ssl_min_protocol_version", &[]),
    ("sslcertmode", &[]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
    ("gssencmode", &[]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("channel_binding", &[]),
    ("load_balance_hosts", &[]),
    ("tcp_user_timeout", &[]),
    ("target_session_attrs", &["target_session_attributes", "target_server_type"]),
    ("keepalives", &[]),
    ("keepalives_idle", &[]),
    ("keepalives_interval", &[]),
    ("keepalives_retries", &["keepalives_count"]),
    ("ssl", &[]),
    ("search_path", &["current_schema"]),
];

/// The values of these keywords are words, which other drivers spell in other ways.
const ENUM_KEYWORDS: &[&str] = &[
    "ssl",
    "sslmode",
    "sslnegotiation",
    "channel_binding",
    "target_session_attrs",
    "load_balance_hosts",
    "sslcertmode",
    "gssencmode",
];

/// An empty value of these keywords is an error, as in libpq, because a template may have lost a demand for TLS.
pub(super) const NEVER_EMPTY: &[&str] =
    &["sslmode", "channel_binding", "sslnegotiation", "sslcertmode", "gssencmode"];

/// An empty value of these keywords overrides their variable, as in libpq. For the others, it counts as no value.
const EMPTY_OVERRIDES: &[&str] = &["sslcrldir", "require_auth", "requirepeer"];

/// The values of [`ENUM_KEYWORDS`] that differ between drivers in more than their letter case.
const ENUM_VALUES: &[Spellings] = &[
    ("verify-full", &[]),
    ("verify-ca", &[]),
    ("require", &["no-verify"]),
    ("disable", &["false", "0"]),
    ("read-write", &[]),
    ("read-only", &[]),
    ("primary", &["master"]),
];

/// These parameters tune an application's own driver or pool, and are ignored. None of them affects the server, the
/// schema, the login or TLS.
#[rustfmt::skip]
const IGNORED: &[&str] = &[
    // These size the pool, and limit the lifetime of its connections.
    "pool", "pooling", "pool_size", "pool_count", "pool_timeout", "pool_recycle", "pool_pre_ping",
    "pool_max_conns", "pool_min_conns", "pool_min_idle_conns", "pool_max_conn_lifetime",
    "pool_max_conn_lifetime_jitter", "pool_max_conn_idle_time", "pool_health_check_period",
    "pool_ping_timeout", "connection_limit", "min_pool_size", "max_pool_size", "minimum_pool_size",
    "maximum_pool_size", "min_connections", "max_connections", "min_size", "max_size", "max_overflow",
    "connection_lifetime", "connection_idle_lifetime", "connection_pruning_interval",
    "max_connection_lifetime", "max_idle_connection_lifetime", "max_lifetime", "idle_timeout",
    "checkout_timeout", "reaping_frequency", "queue_target", "queue_interval", "conn_max_age", "max",
    "idle_timeout_millis", "connection_timeout_millis", "max_inactive_connection_lifetime", "max_queries",
    "pool_mode", "pool_use_lifo", "initial_size", "initial_pool_size", "max_idle_pool_size", "max_idle_time",
    "conn_health_checks", "no_reset_on_close", "multiplexing", "enlist",

    // These say how the driver prepares and caches statements.
    "statement_cache_size", "statement_cache_capacity", "statement_cache_mode", "statement_limit",
    "description_cache_capacity", "default_query_exec_mode", "prefer_simple_protocol", "prefer_query_mode",
    "prepared_statement_cache_size", "prepared_statement_cache_queries", "prepared_statement_cache_size_mib",
    "prepared_statements", "prepare", "prepare_threshold", "max_auto_prepare", "auto_prepare_min_usages",

    // These limit how long the application waits. The relay sets its own timeouts.
    "socket_timeout", "command_timeout", "query_timeout", "statement_timeout", "lock_timeout",
    "idle_in_transaction_session_timeout", "cancellation_timeout", "keepalive", "tcp_keepalive",

    // These say how the driver encodes and transfers values.
    "charset", "client_encoding", "encoding", "stringtype", "binary_parameters", "binary_transfer",
    "rewrite_batched_inserts", "default_row_fetch_size", "min_read_buffer_size",

    // These describe the server or the platform to a driver. Supabase adds `supa` and `workaround` to its URLs.
    "server_version", "assume_min_server_version", "pgbouncer", "supa", "workaround",

    // `uselibpqcompat` makes node-postgres read `sslmode` as libpq does, and outboxd always does that.
    "uselibpqcompat", "fallback_application_name", "include_error_detail", "persist_security_info",
];

/// These parameters are accepted only with the listed values, which describe how outboxd behaves anyway.
const ACCEPTED_DEFAULTS: &[&str] =
    &["sslcompression=0", "trust_server_certificate=true", "integrated_security=false"];

/// These TLS parameters are not supported. Their error explains how to configure TLS instead.
const UNSUPPORTED_TLS: &[&str] = &[
    "sslaccept",
    "sslidentity",
    "sslfactory",
    "sslfactoryarg",
    "sslhostnameverifier",
    "sslpassword",
    "sslcompression",
    "ssl_max_protocol_version",
    "requiressl",
    "trust_server_certificate",
    "check_certificate_revocation",
];

/// These parameters are not supported. They are well-known names and not pieces of a password, so an error may always
/// quote them.
const UNSUPPORTED_OTHER: &[&str] =
    &["service", "krbsrvname", "replication", "integrated_security", "timezone"];

/// Returns the keyword for a parameter name in any driver's spelling, or `None` if the name is not supported.
pub(super) fn keyword(name: &str) -> Option<&'static str> {
    own_spelling(name, KEYWORDS)
}

/// Returns outboxd's spelling of `written`, or `None` if `known` has it neither as a word nor as an alias.
fn own_spelling(written: &str, known: &[Spellings]) -> Option<&'static str> {
    let (word, _) =
        known.iter().find(|(word, aliases)| is_same_name(written, word) || is_among(written, aliases))?;
    Some(word)
}

/// Adds the pairs to `found` under their libpq keywords. If `may_be_password` is true, a name may be a piece of a
/// password, so an error gives its position instead. The same holds for every name after a password.
pub(super) fn add(
    found: &mut Parameters,
    pairs: Vec<(&str, String)>,
    mut may_be_password: bool,
) -> Result<(), String> {
    for (index, (name, value)) in pairs.into_iter().enumerate() {
        may_be_password |= keyword(name) == Some("password") || names_password(&value);
        let (keyword, value) = match keyword(name) {
            Some(keyword) => (keyword, as_libpq(keyword, value)),
            // Prisma's `schema` is a single case-sensitive name and not a list, so it may need quotes in a search path.
            None if is_same_name(name, "schema") => ("search_path", as_identifier(value)),
            None if is_among(name, IGNORED) => continue,
            None if is_among(&format!("{name}={value}"), ACCEPTED_DEFAULTS) => continue,
            None => return Err(unsupported(name, index, may_be_password)),
        };
        if !value.is_empty() || NEVER_EMPTY.contains(&keyword) || EMPTY_OVERRIDES.contains(&keyword) {
            found.insert(keyword, value);
        }
    }
    Ok(())
}

/// Translates another driver's spelling of a value into libpq's, such as `VerifyFull` into `verify-full`.
pub(super) fn as_libpq(keyword: &str, value: String) -> String {
    if !is_among(keyword, ENUM_KEYWORDS) {
        return value;
    }
    match own_spelling(&value, ENUM_VALUES) {
        Some(word) => word.into(),
        None => value.to_ascii_lowercase(),
    }
}

fn as_identifier(name: String) -> String {
    if name.bytes().all(|byte| byte.is_ascii_lowercase()) { name } else { quote_identifier(&name) }
}

fn unsupported(name: &str, index: usize, may_be_password: bool) -> String {
    let is_tls = is_among(name, UNSUPPORTED_TLS);
    let may_be_password = may_be_password && !is_tls && !is_among(name, UNSUPPORTED_OTHER);
    let instead = if is_tls {
        ": ask for TLS with sslmode=verify-full, sslrootcert, sslcert and an unencrypted sslkey"
    } else {
        ""
    };
    format!("{} is not supported{instead}", describe_parameter(name, index, may_be_password))
}

/// Replaces the parameter `ssl` with `sslmode`. `ssl=true` verifies the server in JDBC and Node.js but not in libpq, so
/// without an `sslmode` it is accepted only in a JDBC URL.
pub(super) fn resolve_ssl(found: &mut Parameters, is_jdbc: bool) -> Result<(), String> {
    let Some(ssl) = found.remove("ssl") else { return Ok(()) };
    let mode = match (ssl.as_str(), found.get("sslmode").map(String::as_str)) {
        (_, Some("verify-full")) | ("true" | "1", Some("require" | "verify-ca")) => return Ok(()),
        (ssl, Some(mode)) if ssl == mode => return Ok(()),
        ("true", None) if is_jdbc => "verify-full",
        ("disable", None) if is_jdbc => "prefer",
        ("true" | "1", None) | (_, Some(_)) => {
            return Err("the parameter ssl means different things in different drivers: instead write \
                sslmode=verify-full, or sslmode=require to encrypt without verifying the server"
                .into());
        }
        (mode, None) => mode,
    };
    found.insert("sslmode", mode.into());
    Ok(())
}
