//! Refuses the demands of libpq that outboxd cannot meet, so that it never logs in where `psql` would not. Each error
//! says how the URL withdraws the demand. Errors quote no value.

use super::DatabaseServer;
use super::keywords::{NEVER_EMPTY, Parameters};
use super::tls::{RootCertificates, TlsMode, TlsOptions};
use crate::config::Fallback;

/// With this path as `sslcrl`, libpq too reads no list of revoked certificates.
const NO_LIST: &str = "/dev/null";

/// Refuses a variable that applies, and with which `psql` may reach another server than the URL names.
pub(super) fn reject_other_server(fallback: &Fallback) -> Result<(), String> {
    let (what, instead) = match fallback.keyword() {
        "service" => (
            "may name another server or demand TLS, and outboxd reads no service file",
            "the service's parameters",
        ),
        "hostaddr" => ("would send the connection to another address than the host's", "hostaddr=ADDRESS"),
        _ => return Ok(()),
    };
    let variable = fallback.variable();
    Err(format!("{variable} {what}; write {instead} into the URL, and unset {variable}"))
}

pub(super) fn reject_empty(parameters: &Parameters) -> Result<(), String> {
    match NEVER_EMPTY.iter().find(|keyword| parameters.get(*keyword).is_some_and(String::is_empty)) {
        Some(keyword) => Err(format!("{keyword} is empty; give it a value, or leave it out")),
        None => Ok(()),
    }
}

/// Removes the parameters that outboxd cannot obey, and fails if one of them demands something of these servers.
pub(super) fn reject_unmet(
    parameters: &mut Parameters,
    servers: &[DatabaseServer],
    tls: &TlsOptions,
) -> Result<(), String> {
    let mut take = |keyword: &str| parameters.remove(keyword).filter(|value| !value.is_empty());
    let unmet = |demand: &str, withdrawal: &str| {
        Err(format!(
            "{demand}, which outboxd cannot do; to connect without that, write {withdrawal} in the URL"
        ))
    };

    if take("gssencmode").is_some_and(|mode| mode != "disable" && mode != "prefer") {
        return unmet("gssencmode asks to encrypt with GSSAPI", "gssencmode=disable&sslmode=verify-full");
    }
    if take("sslcertmode").is_some_and(|mode| mode != "disable" && mode != "allow") {
        return unmet("sslcertmode asks to check that the server wants a certificate", "sslcertmode=allow");
    }
    if take("require_auth").is_some() {
        let withdrawal = "an empty require_auth= and, to insist on SCRAM over TLS, channel_binding=require";
        return unmet("require_auth asks to check the server's login method", withdrawal);
    }
    if take("requirepeer").is_some() && servers.iter().any(|server| !server.is_tcp()) {
        return unmet("requirepeer asks to check the user who owns the socket", "an empty requirepeer=");
    }

    // libpq reads a list only beside a file of CAs.
    let (list, folder, home_list) = (take("sslcrl"), take("sslcrldir"), take("default_sslcrl"));
    if tls.mode < TlsMode::VerifyCa || tls.root == RootCertificates::System {
        return Ok(());
    }
    let (source, withdrawal) = match (list.as_deref(), folder, home_list) {
        (_, Some(_), _) => ("sslcrldir", "an empty sslcrldir="),
        (Some(NO_LIST), None, _) | (None, None, None) => return Ok(()),
        (Some(_), None, _) => ("sslcrl", "sslcrl=/dev/null"),
        (None, None, Some(_)) => ("~/.postgresql/root.crl", "sslcrl=/dev/null"),
    };
    unmet(&format!("{source} asks to check for revoked certificates"), withdrawal)
}
