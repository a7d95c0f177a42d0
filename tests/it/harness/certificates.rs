//! Certificates for TLS tests, made once per process with the `openssl` program.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use super::guard::Guard;
use super::rabbit::RabbitOptions;
use super::root::find_in_path;

/// The configuration for every `openssl` call, so that the machine's own configuration does not matter.
const CONFIG: &str = "
[req]
distinguished_name = name
prompt = no
[name]
CN = unnamed
[ca]
default_ca = signer
[signer]
database = issued
new_certs_dir = .
rand_serial = yes
default_md = sha256
unique_subject = no
copy_extensions = copy
policy = subject
[subject]
commonName = supplied
";

/// These arguments of `openssl ca` say when a certificate is valid. `openssl x509` takes no dates before version 3.4, and
/// no negative number of days since then.
const VALID: &[&str] = &["-days", "3650"];
const EXPIRED: &[&str] = &["-startdate", "200101000000Z", "-enddate", "210101000000Z"];

/// The password of the PKCS#12 files.
pub const PKCS12_PASSWORD: &str = "pkcs12-password";

/// Two CAs, with valid certificates and with certificates that each have one defect.
pub struct Certificates {
    /// Removes the folder when the process ends for any reason.
    guard: Guard,
    authority: Identity,
    other_authority: Identity,
    server: Identity,
    wrong_name: Identity,
    expired: Identity,
    client: Identity,
    stranger: Identity,
}

/// A certificate with its key.
pub struct Identity {
    /// The certificate's PEM file.
    pub certificate: PathBuf,
    /// The key's file, in PEM and PKCS#8, without a password.
    pub key: PathBuf,
}

impl Certificates {
    /// The process's certificates; they are made by the first call.
    ///
    /// # Panics
    /// Panics when `openssl` is missing or fails.
    pub fn make() -> &'static Certificates {
        static CERTIFICATES: LazyLock<Certificates> = LazyLock::new(Certificates::new);
        &CERTIFICATES
    }

    /// The authority that has signed all but `stranger`, and the file to trust.
    pub fn ca(&self) -> &Path {
        &self.authority.certificate
    }

    /// Returns the CA that signed only `stranger`. A client that trusts only this CA must reject the servers.
    pub fn other_ca(&self) -> &Path {
        &self.other_authority.certificate
    }

    /// Returns a server certificate for `localhost` and 127.0.0.1.
    pub fn server(&self) -> &Identity {
        &self.server
    }

    /// Returns a server certificate for `elsewhere.example` only.
    pub fn wrong_name(&self) -> &Identity {
        &self.wrong_name
    }

    /// Returns a server certificate for `localhost` and 127.0.0.1 that has expired.
    pub fn expired(&self) -> &Identity {
        &self.expired
    }

    /// Returns a client certificate with the common name `outboxd`.
    pub fn client(&self) -> &Identity {
        &self.client
    }

    /// Returns a client certificate with the same name, signed by the other CA.
    pub fn stranger(&self) -> &Identity {
        &self.stranger
    }

    fn new() -> Certificates {
        assert!(find_in_path("openssl").is_some(), "openssl is not installed; run: make prepare");
        let guard = Guard::for_server("");
        let maker = Maker { folder: guard.folder() };
        fs::write(maker.path("config"), CONFIG).expect("the private folder can be written");
        fs::write(maker.path("issued"), "").expect("the private folder can be written");
        let authority = maker.authority("authority");
        let other_authority = maker.authority("other-authority");
        let here = "subjectAltName=DNS:localhost,IP:127.0.0.1";
        let there = "subjectAltName=DNS:elsewhere.example";
        let user = "extendedKeyUsage=clientAuth";
        Certificates {
            server: maker.signed("server", "localhost", here, VALID, &authority),
            wrong_name: maker.signed("wrong-name", "elsewhere.example", there, VALID, &authority),
            expired: maker.signed("expired", "localhost", here, EXPIRED, &authority),
            client: maker.signed("client", "outboxd", user, VALID, &authority),
            stranger: maker.signed("stranger", "outboxd", user, VALID, &other_authority),
            authority,
            other_authority,
            guard,
        }
    }
}

impl Identity {
    /// The certificate's text, for a server's private folder.
    pub fn certificate_text(&self) -> String {
        fs::read_to_string(&self.certificate).expect("a certificate")
    }

    /// The key's text.
    pub fn key_text(&self) -> String {
        fs::read_to_string(&self.key).expect("a key")
    }

    /// Returns the certificate and the key as one PKCS#12 file, protected by `PKCS12_PASSWORD`.
    pub fn pkcs12(&self) -> Vec<u8> {
        let password = format!("pass:{PKCS12_PASSWORD}");
        let mut command = Command::new("openssl");
        command.args(["pkcs12", "-export", "-passout", &password, "-in"]).arg(&self.certificate);
        run(command.arg("-inkey").arg(&self.key))
    }

    /// Options for a broker that listens for TLS on this port too and shows this certificate.
    ///
    /// Further lines, such as `ssl_options.verify = verify_peer`, can be added.
    pub fn rabbit_options(&self, port: u16) -> RabbitOptions {
        let ca = Certificates::make().ca();
        RabbitOptions {
            plugins: false,
            config: vec![
                format!("listeners.ssl.1 = 127.0.0.1:{port}"),
                format!("ssl_options.cacertfile = {}", ca.display()),
                "ssl_options.certfile = {folder}/certificate.pem".to_owned(),
                "ssl_options.keyfile = {folder}/key.pem".to_owned(),
            ],
            files: vec![
                ("certificate.pem".to_owned(), self.certificate_text()),
                ("key.pem".to_owned(), self.key_text()),
            ],
        }
    }
}

struct Maker<'a> {
    folder: &'a Path,
}

impl Maker<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    fn authority(&self, name: &str) -> Identity {
        let identity = self.identity(name);
        let mut command = self.request(name, &identity);
        command.args(["-x509", "-days", "3650", "-addext", "basicConstraints=critical,CA:TRUE"]);
        command.args(["-addext", "keyUsage=critical,keyCertSign"]);
        run(command.arg("-out").arg(&identity.certificate));
        identity
    }

    fn signed(
        &self,
        name: &str,
        subject: &str,
        extension: &str,
        validity: &[&str],
        by: &Identity,
    ) -> Identity {
        let identity = self.identity(name);
        let request = self.path(&format!("{name}.csr"));
        let mut command = self.request(subject, &identity);
        run(command.args(["-addext", extension, "-out"]).arg(&request));
        let mut command = Command::new("openssl");
        command
            .current_dir(self.folder)
            .args(["ca", "-config", "config", "-batch", "-notext"])
            .args(validity);
        command.arg("-in").arg(&request).arg("-cert").arg(&by.certificate).arg("-keyfile").arg(&by.key);
        run(command.arg("-out").arg(&identity.certificate));
        identity
    }

    /// Generates a key, and returns its path together with the path for its certificate.
    fn identity(&self, name: &str) -> Identity {
        let (certificate, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        let mut command = Command::new("openssl");
        command.args(["genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"]);
        run(command.arg("-out").arg(&key));
        Identity { certificate, key }
    }

    fn request(&self, subject: &str, identity: &Identity) -> Command {
        let mut command = Command::new("openssl");
        command.args(["req", "-new", "-subj", &format!("/CN={subject}"), "-config"]);
        command.arg(self.path("config")).arg("-key").arg(&identity.key);
        command
    }
}

/// Runs the program and returns what it printed.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run openssl: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} failed: {errors}");
    output.stdout
}

#[cfg(test)]
mod tests {
    use super::*;

    fn openssl(arguments: &[&str], paths: &[&Path]) -> (bool, String) {
        let output = Command::new("openssl").args(arguments).args(paths).output().unwrap();
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Returns the result and the output of `openssl verify` for a certificate, with only this CA trusted.
    fn verify(ca: &Path, purpose: &str, identity: &Identity) -> (bool, String) {
        let ca = ca.to_str().unwrap();
        openssl(&["verify", "-CAfile", ca, "-purpose", purpose], &[&identity.certificate])
    }

    #[test]
    fn each_test_certificate_verifies_or_fails_as_intended() {
        let certificates = Certificates::make();
        let (ca, other) = (certificates.ca(), certificates.other_ca());
        assert!(verify(ca, "sslserver", certificates.server()).0);
        assert!(verify(ca, "sslserver", certificates.wrong_name()).0);
        assert!(verify(ca, "sslclient", certificates.client()).0);
        assert!(verify(other, "sslclient", certificates.stranger()).0);
        let (valid, words) = verify(ca, "sslserver", certificates.expired());
        assert!(!valid && words.contains("has expired"), "{words}");
        for (ca, identity) in [(other, certificates.server()), (ca, certificates.stranger())] {
            let (valid, words) = verify(ca, "any", identity);
            assert!(!valid && words.contains("unable to get local issuer"), "{words}");
        }
        for (identity, matches) in [(certificates.server(), true), (certificates.wrong_name(), false)] {
            for check in [["-checkhost", "localhost"], ["-checkip", "127.0.0.1"]] {
                let words =
                    openssl(&["x509", "-noout", check[0], check[1], "-in"], &[&identity.certificate]).1;
                assert_eq!(!words.contains("NOT match"), matches, "{words}");
            }
        }
        assert!(certificates.client().key_text().starts_with("-----BEGIN PRIVATE KEY-----"));
        assert!(!certificates.client().pkcs12().is_empty());
    }
}
