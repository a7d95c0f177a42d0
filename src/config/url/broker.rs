//! Parses the broker's URL. The AMQP client's own parser is not used, because its errors quote the password. Errors
//! from this file must never quote a value from the URL.

use percent_encoding::percent_decode_str;
use url::Url;

use crate::config::url::{
    HINT_ENCODE, PATH_EXPECTED, describe_parameter, has_login, has_stray_password, is_among, is_file_content,
    is_key_or_certificate, names_password, with_encoding_hint,
};

const FORM: &str = "expected amqp://user:password@host:port/vhost";
const HINT_HOST_LIST: &str = "several hosts are written as amqp://user:password@host1:port,host2:port/vhost";

/// The maximum number of hosts in a URL. The hosts share `open_timeout`, so with more hosts each would get too little
/// time.
const HOSTS_MAX: usize = 32;

const HINT_SEPARATORS: &str = "has a password in the wrong place: write amqp://user:password@host:port/vhost";

/// These parameters tune an application's own AMQP client, and are ignored. outboxd uses its own settings and the
/// broker's limits instead.
const IGNORED: &[&str] = &[
    "connection_timeout",
    "channel_max",
    "frame_max",
    "connect_timeout",
    "socket_timeout",
    "read_timeout",
    "write_timeout",
    "blocked_connection_timeout",
    "connection_attempts",
    "retry_delay",
    "locale",
    "name",
    "connection_name",
    "auto_setup",
];

/// RabbitMQ's default port for connections without TLS.
const PORT: u16 = 5672;
/// RabbitMQ's default port for TLS connections.
const PORT_TLS: u16 = 5671;

/// The heartbeat interval in seconds if the URL sets none. Two missed heartbeats close the connection.
const HEARTBEAT_S: u16 = 10;

/// The TLS parameters of the broker's URL: `cacertfile`, `certfile`, `keyfile` and `server_name_indication`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TlsFiles {
    pub(crate) ca: Option<String>,
    pub(crate) certificate: Option<String>,
    pub(crate) key: Option<String>,
    /// The name that the broker's certificate must contain, if that name differs from the host in the URL.
    pub(crate) server_name: Option<String>,
}

/// One broker node from the URL: a host name or an IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) port: u16,
}

impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, port } = self;
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

/// The parsed URL of the broker: its hosts, the credentials and the connection parameters.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BrokerAddress {
    /// The TLS parameters, or `None` for an unencrypted connection.
    pub(crate) tls: Option<TlsFiles>,
    /// Whether the client certificate authenticates the relay (SASL EXTERNAL) instead of the user name and password.
    pub(crate) external: bool,
    /// The hosts in the order of the URL. The list is never empty and has no duplicates.
    pub(crate) hosts: Vec<Host>,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) vhost: String,
    pub(crate) heartbeat_s: u16,
}

impl std::fmt::Display for BrokerAddress {
    /// Writes the hosts, the ports and the virtual host, and never the credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hosts = self.hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(",");
        let vhost = &self.vhost;
        let slash = if vhost.starts_with('/') { "" } else { "/" };
        write!(f, "{hosts}{slash}{vhost}")
    }
}

impl BrokerAddress {
    /// Parses `amqp://user:password@host:port,host:port/vhost?heartbeat=10`. Only the scheme and one host are required.
    /// The parameters have RabbitMQ's names ("URI Query Parameters" in its manual).
    ///
    /// # Errors
    /// The error says what is wrong with the URL, and quotes no value from it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if is_key_or_certificate(text) {
            return Err(format!("cacertfile, certfile or keyfile: {PATH_EXPECTED}"));
        }
        Self::read(text).map_err(|reason| with_encoding_hint(reason, text))
    }

    fn read(text: &str) -> Result<Self, String> {
        check_spelling(text)?;
        let urls = url_per_host(text)?;
        let url = urls.first().ok_or(FORM)?;
        let tls = read_scheme(url)?;
        let hosts = read_hosts(&urls, if tls.is_some() { PORT_TLS } else { PORT })?;
        let vhost = read_vhost(url, text)?;
        let Parameters { tls, external, heartbeat_s } = read_parameters(url, tls)?;

        let user = if url.username().is_empty() { "guest".into() } else { decoded("user", url.username())? };
        let password = match url.password() {
            Some(password) => decoded("password", password)?,
            None => "guest".into(),
        };
        Ok(Self { tls, external, hosts, user, password, vhost, heartbeat_s })
    }
}

/// The settings that the query of a URL can change.
struct Parameters {
    tls: Option<TlsFiles>,
    external: bool,
    heartbeat_s: u16,
}

/// Rejects a text that the URL parser would misread or silently change.
fn check_spelling(text: &str) -> Result<(), String> {
    let without_query = text.split('?').next().unwrap_or_default();
    if without_query.contains([',', ';']) && without_query.matches("://").count() > 1 {
        return Err(format!("holds several URLs: {HINT_HOST_LIST}"));
    }

    let before_query = before_query(text);
    let path = written_path(text);
    // An unencoded @, / or # would split the password, and errors would then show the rest of it as the host.
    if before_query.matches('@').count() > 1 || path.contains('@') || text.contains('#') {
        return Err(HINT_ENCODE.into());
    }
    if has_stray_password(before_query) {
        return Err(HINT_SEPARATORS.into());
    }
    // The URL parser would silently drop tabs and line breaks, so reject all control characters.
    if text.contains(char::is_control) {
        return Err("has a line break, or another character that cannot be seen".into());
    }
    // Check the path before parsing, because the URL parser would remove `name/..` from it. A lone `/` is allowed,
    // because Celery writes the default virtual host as `//`.
    if path.contains('/') && path != "/" {
        return Err(
            "has a / in its virtual host: write the / as %2F; if the part after it is an exchange's \
             name, remove that part"
                .into(),
        );
    }
    Ok(())
}

/// Returns the part of a URL between `://` and `?`.
fn before_query(text: &str) -> &str {
    let after_scheme = text.split_once("://").map_or(text, |(_, rest)| rest);
    after_scheme.split('?').next().unwrap_or_default()
}

/// Returns the path of a URL as it is written, without its first slash.
fn written_path(text: &str) -> &str {
    before_query(text).split_once('/').map_or("", |(_, path)| path)
}

/// Returns empty TLS parameters if the URL's scheme asks for TLS, and `None` for an unencrypted connection.
fn read_scheme(url: &Url) -> Result<Option<TlsFiles>, String> {
    match url.scheme() {
        "amqp" | "pyamqp" | "rabbitmq" => Ok(None),
        "amqps" | "rabbitmqs" if cfg!(feature = "tls") => Ok(Some(TlsFiles::default())),
        "amqps" | "rabbitmqs" => {
            Err("asks for TLS, but outboxd was built without TLS: build it with the feature tls".into())
        }
        _ => Err(format!("{FORM}, or amqps://")),
    }
}

/// Returns the host of each URL, without duplicates.
fn read_hosts(urls: &[Url], default_port: u16) -> Result<Vec<Host>, String> {
    let mut hosts = Vec::new();
    for url in urls {
        let name = url.host_str().filter(|name| !name.is_empty()).ok_or(format!("names no host: {FORM}"))?;
        let port = url.port().unwrap_or(default_port);
        let host = Host { name: decoded("host", name.trim_matches(['[', ']']))?, port };
        if host.name.contains(['@', '=', ';']) {
            return Err(FORM.into());
        }
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

/// Returns the virtual host of `url`, which was parsed from `text`.
fn read_vhost(url: &Url, text: &str) -> Result<String, String> {
    // The URL parser removes `.` and `..` from a path, but both are valid names for a virtual host.
    let dotted = written_path(text).to_ascii_lowercase().replace("%2e", ".");
    match url.path() {
        _ if matches!(dotted.as_str(), "." | "..") => Ok(dotted),
        "" | "/" => Ok("/".into()),
        path => decoded("virtual host", path.strip_prefix('/').unwrap_or(path)),
    }
}

/// Reads the URL's query. `tls` is the result of [`read_scheme`], to which the query adds its files.
fn read_parameters(url: &Url, mut tls: Option<TlsFiles>) -> Result<Parameters, String> {
    let mut heartbeat_s = HEARTBEAT_S;
    let mut external = false;
    for (index, (name, value)) in url.query_pairs().enumerate() {
        if names_password(&value) || has_login(&value) {
            return Err(HINT_SEPARATORS.into());
        }
        match name.as_ref() {
            "heartbeat" => {
                heartbeat_s = value.parse().map_err(|_| "heartbeat: expected seconds from 0 to 65535")?;
            }
            "auth_mechanism" => {
                external = match value.to_lowercase().as_str() {
                    "plain" | "amqplain" => false,
                    "external" => true,
                    _ => return Err("auth_mechanism: expected plain or external".into()),
                };
            }
            name if is_among(name, IGNORED) => {}
            "server_name_indication" if value == "disable" => {
                return Err("server_name_indication: disable is not supported; give the host name that \
                    the broker's certificate was issued for"
                    .into());
            }
            "verify" if tls.is_none() => {
                return Err(
                    "the parameter verify needs amqps://: change the scheme, or remove the parameter".into(),
                );
            }
            "verify" if value == "verify_peer" => {}
            "verify" => {
                return Err("verify: only verify_peer is supported; to trust your own CA, give its \
                    certificate with cacertfile"
                    .into());
            }
            "cacertfile" => tls_files(&mut tls, &name, &value)?.ca = Some(value.to_string()),
            "certfile" => tls_files(&mut tls, &name, &value)?.certificate = Some(value.to_string()),
            "keyfile" => tls_files(&mut tls, &name, &value)?.key = Some(value.to_string()),
            "server_name_indication" => {
                tls_files(&mut tls, &name, &value)?.server_name = Some(value.to_string());
            }
            name => return Err(unsupported(url, name, index)),
        }
    }

    if tls.as_ref().is_some_and(|files| files.certificate.is_some() != files.key.is_some()) {
        return Err("certfile and keyfile go together: give both or neither".into());
    }
    if external && tls.as_ref().is_none_or(|files| files.certificate.is_none()) {
        return Err("auth_mechanism=external needs certfile and keyfile".into());
    }
    Ok(Parameters { tls, external, heartbeat_s })
}

/// Returns the TLS parameters in which to store `value`. Fails if the value is a file's content, or the URL has no TLS.
fn tls_files<'a>(tls: &'a mut Option<TlsFiles>, name: &str, value: &str) -> Result<&'a mut TlsFiles, String> {
    if is_file_content(value) {
        return Err(format!("{name}: {PATH_EXPECTED}"));
    }
    tls.as_mut().ok_or_else(|| format!("{name} needs a URL that begins with amqps://"))
}

/// Returns the error for the unknown parameter `name`, which stands at `index` in the URL's query.
fn unsupported(url: &Url, name: &str, index: usize) -> String {
    // If an `@` follows, the `?` may belong to a password, and this name may be the rest of that password.
    let may_be_password = url.query().is_some_and(|query| query.contains('@'));
    let name = describe_parameter(name, index, may_be_password);
    format!("{name} is not supported; for TLS use amqps:// with cacertfile, certfile and keyfile")
}

/// Returns the hosts and the virtual host of a URL as `host:port/vhost`, or an empty text if the URL is invalid.
pub(crate) fn describe(text: &str) -> String {
    BrokerAddress::parse(text).map(|address| address.to_string()).unwrap_or_default()
}

/// Parses the URL once for each of its hosts, because the URL parser does not support a list of hosts.
fn url_per_host(text: &str) -> Result<Vec<Url>, String> {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + "://".len()));
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (login, list) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let hosts: Vec<_> = list.split(',').collect();
    if hosts.len() > HOSTS_MAX {
        return Err(format!("names more than {HOSTS_MAX} hosts"));
    }
    if hosts.len() > 1 && (hosts.contains(&"") || list.contains(' ')) {
        return Err(format!("has a space or an empty entry among its hosts: {HINT_HOST_LIST}"));
    }

    let parse = |host| Url::parse(&format!("{scheme}{login}{host}{tail}"));
    hosts.into_iter().map(|host| parse(host).map_err(|error| format!("{FORM} ({error})"))).collect()
}

fn decoded(part: &str, text: &str) -> Result<String, String> {
    percent_decode_str(text).decode_utf8().map(Into::into).map_err(|_| {
        format!("the {part} in the URL is not valid UTF-8 after percent-decoding: {HINT_ENCODE}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_virtual_host_may_be_named_dot_or_dot_dot() {
        for (text, vhost) in
            [("amqp://h/.", "."), ("amqp://h/%2E", "."), ("amqp://h/%2e.", ".."), ("amqp://h/.x", ".x")]
        {
            assert_eq!(BrokerAddress::parse(text).unwrap().vhost, vhost);
        }
    }

    #[test]
    fn a_broker_url_is_parsed_with_defaults_for_omitted_parts() {
        let address =
            |host: &str, port, user: &str, password: &str, vhost: &str, heartbeat_s| BrokerAddress {
                tls: None,
                external: false,
                hosts: vec![Host { name: host.into(), port }],
                user: user.into(),
                password: password.into(),
                vhost: vhost.into(),
                heartbeat_s,
            };
        let cases = [
            ("amqp://h", address("h", 5672, "guest", "guest", "/", 10)),
            ("amqp://h/", address("h", 5672, "guest", "guest", "/", 10)),
            ("amqp://u:p@h:1/%2F", address("h", 1, "u", "p", "/", 10)),
            ("amqp://u:p%40s%2Fs@h/a%2Fb", address("h", 5672, "u", "p@s/s", "a/b", 10)),
            ("amqp://u:@h/v?heartbeat=0", address("h", 5672, "u", "guest", "v", 0)),
            ("amqp://[::1]:5673", address("::1", 5673, "guest", "guest", "/", 10)),
        ];
        for (text, expected) in cases {
            let read = BrokerAddress::parse(text);
            assert!(read == Ok(expected), "{text}");
        }
        if cfg!(feature = "tls") {
            assert!(
                BrokerAddress::parse("amqps://h")
                    .is_ok_and(|it| it.tls.is_some() && it.hosts[0].port == 5671)
            );
        }
    }

    #[test]
    fn commas_in_a_broker_url_separate_hosts_but_do_not_split_credentials() {
        let address = BrokerAddress::parse("amqp://u,v:p,q@a:1,[::1]:2,c,a:1/x,y?heartbeat=3").unwrap();
        assert_eq!(address.to_string(), "a:1,[::1]:2,c:5672/x,y");
        assert_eq!((&*address.user, &*address.password, address.heartbeat_s), ("u,v", "p,q", 3));
        for (hosts, words) in [
            ("a,", "empty entry"),
            (",a", "empty entry"),
            ("a, b", "a space"),
            ("a,b:secret", "invalid port"),
            ("a/v,amqp://u:secret@b/v", "several URLs"),
            (&["a"; 33].join(","), "more than 32"),
        ] {
            let reason = BrokerAddress::parse(&format!("amqp://u:secret@{hosts}")).err().unwrap();
            assert!(reason.contains(words) && !reason.contains("secret"), "{hosts}: {reason}");
        }
    }

    #[test]
    fn errors_for_invalid_broker_urls_never_quote_the_url() {
        for bad in [
            "secret",
            "http://u:secret@h",
            "amqp://",
            "amqp://u:secret@",
            "amqp://u:secret@h/a/b",
            "amqp://u:secret@h/a/..",
            "amqp://u:secret@h/.\t.",
            "amqp://u:secret@h/v\n",
            "amqp://u:x@corp/secret@127.0.0.1:5672/v",
            "amqp://u:x/y@secret@h",
            "amqp://u:5/secret@h",
            "amqp://u:5#secret@h",
            "amqp://u:x@secret@h",
            "amqp://u:x@secret/y@h",
            "amqp://u:secret@h?depth=secret",
            "amqp://u:secret@h?heartbeat=secret",
            "amqp://u:secret%ff@h",
            "amqp://u:secret@h:99999",
            "amqp://u:secret@h?cacertfile=secret",
            "amqp://u:secret@h?verify=verify_peer",
            "amqps://u:secret@h?verify=secret",
            "amqps://u:secret@h?server_name_indication=disable",
            "amqps://u:secret@h?certfile=secret",
            "amqps://h?cacertfile=u:secret@h",
            "amqps://u:secret@h?auth_mechanism=secret",
            "amqps://u:secret@h?auth_mechanism=external",
        ] {
            let reason = BrokerAddress::parse(bad).err().unwrap_or_else(|| panic!("{bad} is accepted"));
            assert!(!reason.contains("secret"), "{bad}: {reason}");
        }
    }

    #[test]
    fn a_broker_address_is_displayed_without_credentials() {
        let shown = |text: &str| BrokerAddress::parse(text).unwrap().to_string();
        assert_eq!(shown("amqp://u:secret@h:5673/v"), "h:5673/v");
        assert_eq!(shown("amqp://[::1]/"), "[::1]:5672/");
    }
}
