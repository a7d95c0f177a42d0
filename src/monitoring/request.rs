//! Parses an HTTP request and formats its response. It implements only the small part of HTTP/1.1 that the monitoring
//! endpoints need. This file does no I/O.

use std::fmt::Write;
use std::net::IpAddr;

use httparse::{EMPTY_HEADER, Error, Status};

/// The limits on a request's head (its request line and headers): its size in bytes, and its number of headers. They
/// are generous, because browsers also send the cookies of other services on the same host.
pub(super) const HEAD_MAX: usize = 16 * 1024;
const HEADERS_MAX: usize = 48;

/// The status, content type and body of an HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl Reply {
    pub(super) fn plain(status: u16, text: impl Into<String>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: text.into() + "\n" }
    }
}

/// The result of parsing the bytes of a request's head that have arrived so far.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HttpHead {
    /// The head is not complete yet.
    Partial,
    /// The request is a complete GET or HEAD request for this path.
    Get {
        path: String,
        /// This is true for a HEAD request, whose response has no body.
        head_only: bool,
    },
    /// The request is invalid, and gets this error reply.
    Wrong(Reply),
}

/// Parses a request's head, which may be incomplete. If the server listens on a loopback address (`is_local`), a `Host`
/// header that names another host is rejected, to prevent DNS rebinding attacks.
pub(super) fn read(bytes: &[u8], is_local: bool) -> HttpHead {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let wrong = |status, text: &str| HttpHead::Wrong(Reply::plain(status, text));
    let too_large = || wrong(431, "the request's headers are over 16 KiB, or there are too many of them");

    match request.parse(bytes) {
        Ok(Status::Partial) if bytes.len() >= HEAD_MAX => too_large(),
        Ok(Status::Partial) => HttpHead::Partial,
        Ok(Status::Complete(_)) => {
            let mut hosts = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
            if is_local && !hosts.all(|host| is_loopback(host.value)) {
                return wrong(421, "the Host header must be localhost or a loopback address");
            }
            let path = path(request.path.unwrap_or_default()).to_owned();
            match request.method {
                Some("GET") => HttpHead::Get { path, head_only: false },
                Some("HEAD") => HttpHead::Get { path, head_only: true },
                _ => wrong(405, "only GET and HEAD are allowed; this server is read-only"),
            }
        }
        Err(Error::TooManyHeaders) => too_large(),
        Err(Error::Version) => wrong(505, "only HTTP/1.1 and HTTP/1.0 are supported"),
        Err(_) => wrong(400, "the request is not valid HTTP"),
    }
}

/// Returns whether a `Host` header, with or without a port, is `localhost` or a loopback address.
fn is_loopback(host: &[u8]) -> bool {
    let host = std::str::from_utf8(host).unwrap_or_default().trim();
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    let name = name.unwrap_or_default().to_ascii_lowercase();
    name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Returns the path of a request's target. The target may be an absolute URL (RFC 9112, 3.2.2), whose host is ignored.
fn path(target: &str) -> &str {
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let path = match target.split_once("://") {
        Some((scheme, rest)) if is_http(scheme) => {
            rest.find(['/', '?']).and_then(|at| rest.get(at..)).unwrap_or_default()
        }
        _ => target,
    };
    match path.split('?').next() {
        None | Some("") => "/",
        Some(path) => path,
    }
}

/// Returns the bytes of an HTTP response. The response tells the client that the connection will be closed.
pub(super) fn response(reply: &Reply, head_only: bool) -> Vec<u8> {
    let Reply { status, content_type, body } = reply;
    let mut head = format!("HTTP/1.1 {status} {}\r\n", phrase(*status));
    let _ = write!(head, "Content-Type: {content_type}\r\nContent-Length: {}\r\n", body.len());
    // These headers forbid the browser to cache the page, to show it in a frame, or to load other resources for it.
    head += "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n\
             Content-Security-Policy: default-src 'none'; style-src 'unsafe-inline'; img-src data:; \
             frame-ancestors 'none'\r\n";
    if *status == 405 {
        head += "Allow: GET, HEAD\r\n";
    }
    head += "Connection: close\r\n\r\n";
    if !head_only {
        head += body;
    }
    head.into_bytes()
}

fn phrase(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        404 => "Not Found",
        405 => "Method Not Allowed",
        421 => "Misdirected Request",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        505 => "HTTP Version Not Supported",
        _ => "Internal Server Error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(head: &[u8]) -> Option<u16> {
        match read(head, false) {
            HttpHead::Partial => None,
            HttpHead::Get { .. } => Some(200),
            HttpHead::Wrong(reply) => Some(reply.status),
        }
    }

    #[test]
    fn valid_requests_are_parsed_and_invalid_ones_get_the_right_error_status() {
        let get = |path: &str| HttpHead::Get { path: path.into(), head_only: false };
        let read = |head: &[u8]| read(head, false);
        assert_eq!(read(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"), get("/metrics"));
        assert_eq!(read(b"GET /?a=b?c HTTP/1.0\n\n"), get("/"));
        for (target, expected) in [
            ("http://127.0.0.1:9790/metrics", "/metrics"),
            ("HTTP://host/healthz?a=http://b/c", "/healthz"),
            ("https://user@[::1]:1/readyz", "/readyz"),
            ("http://host", "/"),
            ("http://host?a", "/"),
            ("/a://b", "/a://b"),
            ("/metrics?http://host/", "/metrics"),
            ("ftp://host/metrics", "ftp://host/metrics"),
        ] {
            assert_eq!(read(format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()), get(expected));
        }
        assert_eq!(read(b"HEAD / HTTP/1.1\r\n\r\nbody"), HttpHead::Get { path: "/".into(), head_only: true });
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(HEADERS_MAX + 1));
        let long = format!("GET /{} ", "x".repeat(HEAD_MAX));
        let cases: [(&[u8], Option<u16>); 12] = [
            (b"", None),
            (b"GET /metr", None),
            (b"GET / HTTP/1.1\r\nHost: x\r\n", None),
            (b"POST / HTTP/1.1\r\n\r\n", Some(405)),
            (b"DELETE /metrics HTTP/1.1\r\n\r\n", Some(405)),
            (b"PRI * HTTP/2.0\r\n\r\n", Some(505)),
            (b"\x16\x03\x01\x02\x00\x01", Some(400)),
            (b"hello\r\n\r\n", Some(400)),
            (b"GET / HTTP/1.1\r\n: x\r\n\r\n", Some(400)),
            (b"\0\0\0\0", Some(400)),
            (many.as_bytes(), Some(431)),
            (&long.as_bytes()[..HEAD_MAX], Some(431)),
        ];
        for (head, expected) in cases {
            assert_eq!(status(head), expected, "{:?}", String::from_utf8_lossy(head));
        }
    }

    #[test]
    fn a_loopback_listener_rejects_a_host_header_that_names_another_host() {
        for (host, expected) in [
            ("127.0.0.1:9790", true),
            ("127.0.0.2", true),
            ("localhost:9790", true),
            ("LocalHost", true),
            ("[::1]:9790", true),
            ("evil.example:9790", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("192.0.2.1:9790", false),
            ("[2001:db8::1]", false),
            ("", false),
            ("localhost\r\nHost: evil.example", false),
        ] {
            let head = format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n");
            let answered = |is_local| matches!(read(head.as_bytes(), is_local), HttpHead::Get { .. });
            assert_eq!((answered(true), answered(false)), (expected, true), "{host}");
        }
        assert!(matches!(read(b"GET / HTTP/1.0\r\n\r\n", true), HttpHead::Get { .. }));
    }

    #[test]
    fn a_response_has_content_length_and_connection_close_headers() {
        let reply = Reply::plain(405, "é");
        let text = String::from_utf8(response(&reply, false)).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert_eq!(body, "é\n");
        for line in
            ["HTTP/1.1 405 Method Not Allowed", "Content-Length: 3", "Connection: close", "Allow: GET, HEAD"]
        {
            assert!(head.lines().any(|it| it == line), "{line:?} in {head}");
        }
        let short = String::from_utf8(response(&reply, true)).unwrap();
        assert_eq!(short, format!("{head}\r\n\r\n"));
    }
}
