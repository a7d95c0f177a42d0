//! Sets up TLS to the broker with the system's TLS library. Certificate verification cannot be switched off.

use native_tls::{HandshakeError, TlsConnector};

use crate::config::tls::TlsFile;
use crate::error::{Error, Kind, Result};

use super::frame_filter::ByteStream;
use crate::config::url::broker::TlsFiles;

/// Builds a connector that verifies the broker's certificate against every CA in `cacertfile`, or against the
/// system's CAs if the URL names no such file.
///
/// # Errors
/// Fails if a certificate or key file cannot be read or parsed. The error names the file.
pub(super) fn connector(files: &TlsFiles) -> Result<TlsConnector> {
    let mut builder = TlsConnector::builder();
    if let Some(path) = &files.ca {
        TlsFile { parameter: "amqp_url: cacertfile", path }.trust(&mut builder)?;
    }
    if let (Some(path), Some(key)) = (&files.certificate, &files.key) {
        let key = TlsFile { parameter: "amqp_url: keyfile", path: key };
        builder.identity(TlsFile { parameter: "amqp_url: certfile", path }.identity(&key)?);
    }
    builder.build().map_err(|error| Error::new(Kind::Internal, format!("starting TLS failed: {error}")))
}

/// Does the TLS handshake on a blocking stream. The broker's certificate must be valid for the host name `name`.
pub(super) fn shake_hands(
    connector: &TlsConnector,
    name: &str,
    stream: Box<dyn ByteStream>,
) -> amiquip::Result<Box<dyn ByteStream>> {
    match connector.connect(name, stream) {
        Ok(stream) => Ok(Box::new(stream)),
        Err(HandshakeError::Failure(source)) => Err(amiquip::Error::TlsHandshake { source }),
        Err(HandshakeError::WouldBlock(_)) => Err(amiquip::Error::ConnectionTimeout),
    }
}
