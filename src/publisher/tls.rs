//! TLS to the broker, with the system's library.

use std::fs;

use native_tls::{Certificate, HandshakeError, Identity, TlsConnector};

use crate::error::{Error, Kind, Result};

use super::guard::Plain;
use super::url::TlsFiles;

/// A connector that trusts every CA in `cacertfile`, or the system's CAs without that file. It always verifies.
///
/// # Errors
/// Names the file that cannot be read or understood.
pub(super) fn connector(files: &TlsFiles) -> Result<TlsConnector> {
    let mut builder = TlsConnector::builder();
    if let Some(path) = &files.ca {
        let bundle = Certificate::stack_from_pem(&read("cacertfile", path)?)
            .map_err(|error| unusable("cacertfile", path, &error))?;
        if bundle.is_empty() {
            return Err(unusable("cacertfile", path, &"holds no certificate in PEM"));
        }
        builder.disable_built_in_roots(true);
        for certificate in bundle {
            builder.add_root_certificate(certificate);
        }
    }
    if let (Some(certificate_path), Some(key_path)) = (&files.certificate, &files.key) {
        let (certificate, key) = (read("certfile", certificate_path)?, read("keyfile", key_path)?);
        let identity = Identity::from_pkcs8(&certificate, &key).map_err(|error| {
            unusable("certfile and keyfile (PEM, the key as PKCS#8)", certificate_path, &error)
        })?;
        builder.identity(identity);
    }
    builder.build().map_err(|error| Error::new(Kind::Internal, format!("starting TLS failed: {error}")))
}

/// Does the TLS handshake on a blocking stream. The certificate must be for `name`.
pub(super) fn shake_hands(
    connector: &TlsConnector,
    name: &str,
    stream: Box<dyn Plain>,
) -> amiquip::Result<Box<dyn Plain>> {
    match connector.connect(name, stream) {
        Ok(stream) => Ok(Box::new(stream)),
        Err(HandshakeError::Failure(source)) => Err(amiquip::Error::TlsHandshake { source }),
        Err(HandshakeError::WouldBlock(_)) => Err(amiquip::Error::ConnectionTimeout),
    }
}

fn read(parameter: &str, path: &str) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| unusable(parameter, path, &error))
}

fn unusable(parameter: &str, path: &str, reason: &dyn std::fmt::Display) -> Error {
    Error::new(Kind::Configuration, format!("amqp_url: {parameter} {path}: {reason}"))
}
