//! TLS to the database: what libpq's `sslmode` and its files ask for.

use super::keywords::Parameters;

/// How much is asked of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    /// In the clear.
    Disable,
    /// Encrypted if the server can; not verified.
    Prefer,
    /// Encrypted; not verified.
    Require,
    /// Its certificate is signed by the root.
    VerifyCa,
    /// The certificate also names the host.
    VerifyFull,
}

/// The authorities that are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RootCertificates {
    /// Those of the system.
    System,
    /// Those in a PEM file.
    File(String),
}

/// What was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    pub(crate) mode: TlsMode,
    pub(crate) root: RootCertificates,
    /// Our certificate and its key, PEM files.
    pub(crate) identity: Option<(String, String)>,
    pub(crate) sni: bool,
}

impl TlsOptions {
    /// Takes out the TLS parameters.
    ///
    /// # Errors
    /// What does not go together; names parameters, never values.
    pub(crate) fn take(parameters: &mut Parameters) -> Result<Self, String> {
        let asked = match parameters.remove("sslmode").as_deref() {
            None => None,
            Some("disable") => Some(TlsMode::Disable),
            // libpq tries in the clear first; encrypting first keeps the promise of `allow` too.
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
        let root = parameters.remove("sslrootcert");
        let mode = match (asked, root.as_deref()) {
            (None | Some(TlsMode::VerifyFull), Some("system")) => TlsMode::VerifyFull,
            (Some(_), Some("system")) => {
                return Err("sslrootcert=system goes with sslmode=verify-full only".into());
            }
            (None | Some(TlsMode::Prefer), Some(_)) => {
                return Err(
                    "sslrootcert asks for a verified server: add sslmode=verify-full or verify-ca".into()
                );
            }
            // As libpq has it, for those who believe that `require` verifies.
            (Some(TlsMode::Require), Some(_)) => TlsMode::VerifyCa,
            // With the system's authorities, any public certificate would pass.
            (Some(TlsMode::VerifyCa), None) => return Err("sslmode=verify-ca needs sslrootcert".into()),
            (asked, _) => asked.unwrap_or(TlsMode::Prefer),
        };
        let root = match root {
            Some(path) if path != "system" => RootCertificates::File(path),
            _ => RootCertificates::System,
        };
        let identity = match (parameters.remove("sslcert"), parameters.remove("sslkey")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                return Err(
                    "sslcert and sslkey go together; for the server's CA write sslrootcert instead".into()
                );
            }
        };
        let sni = match parameters.remove("sslsni").as_deref() {
            None | Some("1") => true,
            Some("0") => false,
            Some(_) => return Err("sslsni: expected 0 or 1".into()),
        };
        if cfg!(not(feature = "tls")) && mode > TlsMode::Prefer {
            return Err("asks for TLS, and this build has none: build it with the feature tls".into());
        }
        Ok(Self { mode, root, identity, sni })
    }

    /// Whether we show a certificate of ours.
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
    fn modes_are_those_of_libpq() {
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
