//! Builds the TLS connector for a database session, from the TLS parameters of the URL.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use native_tls::Protocol;
use postgres::Socket;
use postgres::tls::{MakeTlsConnect, TlsConnect};
use postgres_native_tls::{MakeTlsConnector, TlsConnector, TlsStream};

use crate::config::tls::TlsFile;
use crate::config::url::database::tls::{Protection, RootCertificates, TlsMode, TlsOptions};
use crate::error::{self, Error, Kind};

use super::failure::Connected;

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// Connects to the server, and asks for TLS as `sslmode` says.
///
/// # Errors
/// A certificate or key file cannot be used. The inner result holds the errors of the connection itself.
pub(super) fn connect(options: &postgres::Config, tls: &TlsOptions) -> error::Result<Connected> {
    let protection = match tls.mode {
        TlsMode::Disable | TlsMode::Prefer => return connect_if_offered(options, tls),
        TlsMode::Require => Protection::Encrypted,
        TlsMode::VerifyCa => Protection::VerifiedCa,
        TlsMode::VerifyFull => Protection::VerifiedCaAndName,
    };
    Ok(options.connect(MakeTlsConnector::new(connector(tls)?)).map(|client| (client, protection)))
}

/// Connects with TLS if the server offers it.
fn connect_if_offered(options: &postgres::Config, tls: &TlsOptions) -> error::Result<Connected> {
    // An error in the files of a client certificate should be reported before connecting.
    let built = if tls.identity.is_some() { Some(connector(tls)?) } else { None };
    let is_used = Arc::new(AtomicBool::new(false));
    let connected = options.connect(LazyTls { tls: tls.clone(), built, is_used: Arc::clone(&is_used) });
    let protection = if is_used.load(Ordering::Relaxed) { Protection::Encrypted } else { Protection::Plain };
    Ok(connected.map(|client| (client, protection)))
}

/// Builds a connector that verifies as much of the server's certificate as `sslmode` asks for.
///
/// # Errors
/// The error names the file that cannot be read or parsed.
fn connector(tls: &TlsOptions) -> error::Result<native_tls::TlsConnector> {
    let mut builder = native_tls::TlsConnector::builder();
    builder
        .danger_accept_invalid_certs(tls.mode < TlsMode::VerifyCa)
        .danger_accept_invalid_hostnames(tls.mode < TlsMode::VerifyFull)
        .min_protocol_version(Some(if tls.needs_tls_1_3 { Protocol::Tlsv13 } else { Protocol::Tlsv12 }))
        .use_sni(tls.sni);
    postgres_native_tls::set_postgresql_alpn(&mut builder);
    if let RootCertificates::File(path) = &tls.root {
        TlsFile { parameter: "sslrootcert", path }.trust(&mut builder)?;
    }
    if let Some((path, key)) = &tls.identity {
        let key = TlsFile { parameter: "sslkey", path: key };
        builder.identity(TlsFile { parameter: "sslcert", path }.identity(&key)?);
    }
    builder.build().map_err(|error| Error::new(Kind::Internal, format!("starting TLS failed: {error}")))
}

/// Builds the connector only after the server has agreed to TLS.
///
/// Building a connector reads every CA certificate that the system trusts, which takes longer than the rest of opening
/// a session. A server on the same machine or on a private network often offers no TLS, so that time would be wasted.
#[derive(Clone)]
struct LazyTls {
    tls: TlsOptions,
    built: Option<native_tls::TlsConnector>,
    /// This becomes true once the server has agreed to TLS, which the client does not tell.
    is_used: Arc<AtomicBool>,
}

/// The TLS options together with one host's name. The `postgres` crate makes one from a [`LazyTls`] for each host that
/// it tries.
struct LazyTlsForHost {
    lazy: LazyTls,
    host: String,
}

impl MakeTlsConnect<Socket> for LazyTls {
    type Stream = TlsStream<Socket>;
    type TlsConnect = LazyTlsForHost;
    type Error = BoxedError;

    fn make_tls_connect(&mut self, host: &str) -> Result<LazyTlsForHost, BoxedError> {
        Ok(LazyTlsForHost { lazy: self.clone(), host: host.into() })
    }
}

impl TlsConnect<Socket> for LazyTlsForHost {
    type Stream = TlsStream<Socket>;
    type Error = BoxedError;
    type Future = Pin<Box<dyn Future<Output = Result<TlsStream<Socket>, BoxedError>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let LazyTls { tls, built, is_used } = self.lazy;
            is_used.store(true, Ordering::Relaxed);
            let built = built.map_or_else(|| connector(&tls), Ok)?;
            Ok(TlsConnector::new(built, &self.host).connect(socket).await?)
        })
    }
}
