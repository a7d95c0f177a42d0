//! Reads the certificate and key files that the database's and the broker's URLs name. Errors name a file's path, and
//! never quote its content.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;

use native_tls::{Certificate, Identity, TlsConnectorBuilder};
#[cfg(not(target_vendor = "apple"))]
use openssl::{pkey::PKey, x509::X509};

use crate::decode;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result};

/// The maximum size of a certificate or key file in bytes. A bundle of all public CAs has about 200 KiB.
const FILE_MAX: u64 = 4 << 20;

/// A certificate or key file that a URL names.
pub(crate) struct TlsFile<'a> {
    /// The setting and the URL parameter that name the file, such as `amqp_url: keyfile`. Errors begin with this text.
    pub(crate) parameter: &'a str,
    pub(crate) path: &'a str,
}

impl TlsFile<'_> {
    /// Makes the connector trust the CAs in this file instead of the system's CAs.
    pub(crate) fn trust(&self, builder: &mut TlsConnectorBuilder) -> Result<()> {
        let roots = Certificate::stack_from_pem(&pem(&self.read()?)).map_err(|error| self.unusable(error))?;
        if roots.is_empty() {
            return Err(self.unusable("holds no certificate in PEM format"));
        }
        for root in roots {
            builder.add_root_certificate(root);
        }
        builder.disable_built_in_roots(true);
        Ok(())
    }

    /// Loads the client certificate in this file together with its private key. The key may be PKCS#8, PKCS#1 or EC, in
    /// PEM or DER.
    #[cfg(not(target_vendor = "apple"))]
    pub(crate) fn identity(&self, key_file: &TlsFile<'_>) -> Result<Identity> {
        let chain = pem(&self.read()?);
        let key = key_file.read()?;
        let public = X509::from_pem(&chain)
            .and_then(|certificate| certificate.public_key())
            .map_err(|_| self.unusable("holds no certificate in PEM format"))?;

        // Pass an empty passphrase; otherwise OpenSSL would prompt on the terminal for an encrypted key's passphrase.
        let key = PKey::private_key_from_pem_passphrase(&pem(&key), b"")
            .or_else(|_| PKey::private_key_from_der(&key));
        let key = key.map_err(|_| {
            let convert = Remedy::step("convert it with:", key_file.conversion());
            key_file.unusable("holds no unencrypted private key").with_remedy(convert)
        })?;
        if !public.public_eq(&key) {
            return Err(
                key_file.unusable(format!("is not the key of the first certificate in {}", self.path))
            );
        }

        let key = key.private_key_to_pem_pkcs8().map_err(|error| key_file.unusable(error))?;
        Identity::from_pkcs8(&chain, &key).map_err(|error| self.unusable(error))
    }

    /// Loads the client certificate in this file together with its private key. macOS has no OpenSSL to convert the
    /// key, so it must be PKCS#8 in PEM.
    #[cfg(target_vendor = "apple")]
    pub(crate) fn identity(&self, key_file: &TlsFile<'_>) -> Result<Identity> {
        Identity::from_pkcs8(&pem(&self.read()?), &pem(&key_file.read()?)).map_err(|error| {
            let convert = Remedy::step("convert the key to PKCS#8 in PEM format:", key_file.conversion());
            key_file.unusable(format!("cannot be used with {}: {error}", self.path)).with_remedy(convert)
        })
    }

    /// Returns the command that writes this key without a passphrase, as PKCS#8 in PEM format.
    fn conversion(&self) -> ShellCommand {
        ShellCommand::new("openssl pkey -in").value(self.path).words("-out plain.key")
    }

    fn read(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match File::open(self.path).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes)) {
            Ok(length) if length as u64 > FILE_MAX => {
                Err(self.unusable(format!("has more than {FILE_MAX} bytes")))
            }
            Ok(_) => Ok(bytes),
            Err(error) => Err(self.unusable(error)),
        }
    }

    fn unusable(&self, reason: impl Display) -> Error {
        Error::new(Kind::Configuration, format!("{} {}: {reason}", self.parameter, self.path))
    }
}

/// Returns a PEM file in UTF-8. The notes between its blocks may be in any encoding, and the TLS library rejects a
/// block that is not Base64.
fn pem(file: &[u8]) -> Vec<u8> {
    decode::lossy(file).into_bytes()
}
