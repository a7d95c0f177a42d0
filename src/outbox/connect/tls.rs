//! TLS to the database: what libpq's `sslmode` and its files ask for, and a connector that does it.

#[cfg(feature = "tls")]
use native_tls::TlsConnector;

#[cfg(feature = "tls")]
use crate::config::tls::TlsFile;
#[cfg(feature = "tls")]
use crate::error::{Error, Kind, Result};

use super::keywords::Parameters;

/// How much is asked of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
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
pub(crate) enum Root {
    /// Those of the system.
    System,
    /// Those in a PEM file.
    File(String),
}

/// What was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tls {
    pub(crate) mode: Mode,
    root: Root,
    /// Our certificate and its key, PEM files.
    identity: Option<(String, String)>,
    sni: bool,
}

impl Tls {
    /// Takes out the TLS parameters.
    ///
    /// # Errors
    /// What does not go together; names parameters, never values.
    pub(crate) fn take(parameters: &mut Parameters) -> std::result::Result<Self, String> {
        let asked = match parameters.remove("sslmode").as_deref() {
            None => None,
            Some("disable") => Some(Mode::Disable),
            // libpq tries in the clear first; encrypting first keeps the promise of `allow` too.
            Some("allow" | "prefer") => Some(Mode::Prefer),
            Some("require") => Some(Mode::Require),
            Some("verify-ca") => Some(Mode::VerifyCa),
            Some("verify-full") => Some(Mode::VerifyFull),
            Some(_) => {
                return Err(
                    "sslmode: expected disable, allow, prefer, require, verify-ca or verify-full".into()
                );
            }
        };
        let root = parameters.remove("sslrootcert");
        let mode = match (asked, root.as_deref()) {
            (None | Some(Mode::VerifyFull), Some("system")) => Mode::VerifyFull,
            (Some(_), Some("system")) => {
                return Err("sslrootcert=system goes with sslmode=verify-full only".into());
            }
            (None | Some(Mode::Prefer), Some(_)) => {
                return Err(
                    "sslrootcert asks for a verified server: add sslmode=verify-full or verify-ca".into()
                );
            }
            // As libpq has it, for those who believe that `require` verifies.
            (Some(Mode::Require), Some(_)) => Mode::VerifyCa,
            // With the system's authorities, any public certificate would pass.
            (Some(Mode::VerifyCa), None) => return Err("sslmode=verify-ca needs sslrootcert".into()),
            (asked, _) => asked.unwrap_or(Mode::Prefer),
        };
        let root = match root {
            Some(path) if path != "system" => Root::File(path),
            _ => Root::System,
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
        if cfg!(not(feature = "tls")) && mode > Mode::Prefer {
            return Err("asks for TLS, and this build has none: build it with the feature tls".into());
        }
        Ok(Self { mode, root, identity, sni })
    }

    /// Whether we show a certificate of ours.
    pub(crate) fn shows_certificate(&self) -> bool {
        self.identity.is_some()
    }
}

#[cfg(feature = "tls")]
impl Tls {
    /// Whether the connector can be made late: the server may decline TLS, and there are no files to check.
    pub(crate) fn is_optional(&self) -> bool {
        self.mode == Mode::Prefer && self.identity.is_none()
    }

    /// A connector that asks the server for what `sslmode` says.
    ///
    /// # Errors
    /// Names the file that cannot be read or understood.
    pub(crate) fn connector(&self) -> Result<TlsConnector> {
        let mut builder = TlsConnector::builder();
        builder
            .danger_accept_invalid_certs(self.mode < Mode::VerifyCa)
            .danger_accept_invalid_hostnames(self.mode < Mode::VerifyFull)
            .use_sni(self.sni);
        postgres_native_tls::set_postgresql_alpn(&mut builder);
        if let Root::File(path) = &self.root {
            TlsFile { parameter: "database_url: sslrootcert", path }.trust(&mut builder)?;
        }
        if let Some((path, key)) = &self.identity {
            let key = TlsFile { parameter: "database_url: sslkey", path: key };
            builder.identity(TlsFile { parameter: "database_url: sslcert", path }.identity(&key)?);
        }
        builder.build().map_err(|error| Error::new(Kind::Internal, format!("starting TLS failed: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::connect::parameters::parse;

    fn mode(query: &str) -> std::result::Result<Mode, String> {
        Tls::take(&mut parse(&format!("postgres://h/d?{query}")).unwrap()).map(|tls| tls.mode)
    }

    #[test]
    #[cfg(feature = "tls")]
    fn modes_are_those_of_libpq() {
        for (query, expected) in [
            ("", Mode::Prefer),
            ("sslmode=disable", Mode::Disable),
            ("sslmode=disable&sslrootcert=/ca", Mode::Disable),
            ("sslmode=allow", Mode::Prefer),
            ("sslmode=prefer", Mode::Prefer),
            ("sslmode=require", Mode::Require),
            ("sslmode=require&sslrootcert=/ca", Mode::VerifyCa),
            ("sslmode=verify-ca&sslrootcert=/ca", Mode::VerifyCa),
            ("sslmode=verify-full", Mode::VerifyFull),
            ("sslmode=verify-full&sslrootcert=/ca", Mode::VerifyFull),
            ("sslrootcert=system", Mode::VerifyFull),
        ] {
            assert_eq!(mode(query), Ok(expected), "{query}");
        }
    }

    #[test]
    fn what_would_verify_nothing_is_refused() {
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
