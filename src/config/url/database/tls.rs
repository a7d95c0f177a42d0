//! Parses and validates the TLS parameters of a database URL, such as `sslmode`. This file reads no certificates;
//! `outbox/connect/tls.rs` builds the connector.

use super::keywords::{Parameters, as_libpq};
use crate::config::url::{PATH_EXPECTED, is_file_content};

/// The value of `sslmode`. The variants are ordered from the weakest protection to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    /// The connection is not encrypted.
    Disable,
    /// The connection is encrypted if the server supports TLS. The server's certificate is not verified.
    Prefer,
    /// The connection must be encrypted. The server's certificate is not verified.
    Require,
    /// The server's certificate must be signed by a trusted CA.
    VerifyCa,
    /// The server's certificate must be signed by a trusted CA, and must also match the host name.
    VerifyFull,
}

/// The protection that a session has got. `prefer` leaves that to the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(crate) enum Protection {
    Plain,
    /// The session is encrypted, but the server's certificate was not verified.
    Encrypted,
    VerifiedCa,
    VerifiedCaAndName,
}

/// The CAs that are trusted to sign the server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RootCertificates {
    /// The CAs in the operating system's trust store are trusted.
    System,
    /// Only the CAs in the PEM file at this path are trusted.
    File(String),
}

/// The TLS parameters of a database URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    pub(crate) mode: TlsMode,
    /// This is false if nobody has chosen the mode, so that it is `prefer` by default.
    pub(crate) is_mode_chosen: bool,
    pub(crate) needs_tls_1_3: bool,
    pub(crate) root: RootCertificates,
    /// The paths of the client certificate (`sslcert`) and of its private key (`sslkey`).
    pub(crate) identity: Option<(String, String)>,
    pub(crate) sni: bool,
}

/// Translates any driver's spelling of an `sslmode` into libpq's.
pub(crate) fn as_libpq_mode(value: &str) -> String {
    as_libpq("sslmode", value.into())
}

/// Rejects a key or a certificate that was given in place of its path, because errors quote the paths. Without TLS no
/// file is read, so the variables may then hold whatever the application needs.
pub(super) fn reject_file_content(parameters: &Parameters) -> Result<(), String> {
    let is_pasted = |name: &&str| parameters.get(name).is_some_and(|value| is_file_content(value));
    let names: Vec<_> = ["sslrootcert", "sslcert", "sslkey"].into_iter().filter(is_pasted).collect();
    if names.is_empty() || parameters.get("sslmode").is_some_and(|mode| mode == "disable") {
        return Ok(());
    }
    Err(format!("{}: {PATH_EXPECTED}", names.join(", ")))
}

impl TlsOptions {
    /// Removes the TLS parameters from `parameters`, and parses them.
    ///
    /// # Errors
    /// A value is invalid, or two parameters contradict each other. The error names parameters, and never their values.
    pub(crate) fn take(parameters: &mut Parameters) -> Result<Self, String> {
        let requires_ssl = parameters.remove("requiressl");
        let requested = match parameters.remove("sslmode").as_deref() {
            // libpq reads only the first character of PGREQUIRESSL.
            None if requires_ssl.is_some_and(|value| value.starts_with('1')) => Some(TlsMode::Require),
            None => None,
            Some("disable") => Some(TlsMode::Disable),
            // With `allow`, libpq tries an unencrypted connection first. Trying TLS first also satisfies `allow`, which
            // accepts either.
            Some("allow" | "prefer") => Some(TlsMode::Prefer),
            Some("require") => Some(TlsMode::Require),
            Some("verify-ca") => Some(TlsMode::VerifyCa),
            Some("verify-full") => Some(TlsMode::VerifyFull),
            Some(_) => {
                return Err(
                    "sslmode: expected disable, allow, prefer, require, verify-ca or verify-full".into()
                );
            }
        };

        // A weaker mode goes without the home folder's CAs. libpq would try them, but then fall back to plain text.
        let default_root = parameters.remove("default_sslrootcert");
        let mut root = parameters.remove("sslrootcert");
        if root.is_none() && requested >= Some(TlsMode::Require) {
            root = default_root;
        }
        let mode = match (requested, root.as_deref()) {
            (None | Some(TlsMode::VerifyFull), Some("system")) => TlsMode::VerifyFull,
            (Some(_), Some("system")) => {
                return Err("sslrootcert=system needs sslmode=verify-full".into());
            }
            (None | Some(TlsMode::Prefer), Some(_)) => {
                return Err(
                    "sslrootcert needs an sslmode that verifies the server: add sslmode=verify-full \
                    or verify-ca"
                        .into(),
                );
            }
            // As in libpq, `require` with a root certificate verifies the server's certificate.
            (Some(TlsMode::Require), Some(_)) => TlsMode::VerifyCa,
            // `verify-ca` does not check the host name, so with the system's CAs any publicly issued certificate would
            // pass.
            (Some(TlsMode::VerifyCa), None) => return Err("sslmode=verify-ca needs sslrootcert".into()),
            (requested, _) => requested.unwrap_or(TlsMode::Prefer),
        };
        let root = match root {
            Some(path) if path != "system" => RootCertificates::File(path),
            _ => RootCertificates::System,
        };

        let identity = match (parameters.remove("sslcert"), parameters.remove("sslkey")) {
            _ if parameters.get("sslcertmode").is_some_and(|mode| mode == "disable") => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                return Err(
                    "sslcert and sslkey go together: give both or neither; to name the server's CA, \
                    write sslrootcert instead"
                        .into(),
                );
            }
        };
        let sni = match parameters.remove("sslsni").as_deref() {
            None | Some("1") => true,
            Some("0") => false,
            Some(_) => return Err("sslsni: expected 0 or 1".into()),
        };

        let oldest = parameters.remove("ssl_min_protocol_version").map(|name| name.to_ascii_lowercase());
        let needs_tls_1_3 = match oldest.as_deref() {
            None | Some("tlsv1" | "tlsv1.1" | "tlsv1.2") => false,
            Some("tlsv1.3") => true,
            Some(_) => return Err("ssl_min_protocol_version: expected TLSv1.2 or TLSv1.3".into()),
        };
        if mode < TlsMode::Require && parameters.get("sslnegotiation").is_some_and(|way| way == "direct") {
            return Err("sslnegotiation=direct needs TLS: add sslmode=verify-full or require".into());
        }

        if cfg!(not(feature = "tls")) && mode > TlsMode::Prefer {
            return Err(
                "asks for TLS, but outboxd was built without TLS: build it with the feature tls".into()
            );
        }
        let is_mode_chosen = requested.is_some() || mode != TlsMode::Prefer;
        Ok(Self { mode, is_mode_chosen, needs_tls_1_3, root, identity, sni })
    }

    /// Returns whether the client presents a certificate to the server.
    pub(crate) fn has_client_certificate(&self) -> bool {
        self.identity.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::url::database::parameters::parse;

    fn mode(query: &str) -> Result<TlsMode, String> {
        TlsOptions::take(&mut parse(&format!("postgres://h/d?{query}")).unwrap()).map(|tls| tls.mode)
    }

    #[test]
    #[cfg(feature = "tls")]
    fn sslmode_and_sslrootcert_select_the_tls_mode_as_in_libpq() {
        for (query, expected) in [
            ("", TlsMode::Prefer),
            ("sslmode=disable", TlsMode::Disable),
            ("sslmode=disable&sslrootcert=/ca", TlsMode::Disable),
            ("sslmode=allow", TlsMode::Prefer),
            ("sslmode=prefer", TlsMode::Prefer),
            ("sslmode=require", TlsMode::Require),
            ("sslmode=require&sslrootcert=/ca", TlsMode::VerifyCa),
            ("sslmode=verify-ca&sslrootcert=/ca", TlsMode::VerifyCa),
            ("sslmode=verify-full", TlsMode::VerifyFull),
            ("sslmode=verify-full&sslrootcert=/ca", TlsMode::VerifyFull),
            ("sslrootcert=system", TlsMode::VerifyFull),
        ] {
            assert_eq!(mode(query), Ok(expected), "{query}");
        }
    }

    #[test]
    fn invalid_or_contradictory_tls_parameters_are_rejected() {
        for query in [
            "sslmode=secret",
            "sslmode=verify-ca",
            "sslmode=verify-ca&sslrootcert=system",
            "sslmode=require&sslrootcert=system",
            "sslrootcert=/secret",
            "sslmode=prefer&sslrootcert=/secret",
            "sslcert=/secret",
            "sslkey=/secret",
            "sslsni=secret",
        ] {
            let reason = mode(query).unwrap_err();
            assert!(!reason.contains("secret"), "{reason}");
        }
    }
}
