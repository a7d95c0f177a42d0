//! Splits a database connection string into parameters. The string is a URL, libpq's `keyword=value` text, or pairs
//! separated by semicolons.
//!
//! This file handles only the syntax: `keywords.rs` knows the names, and `mod.rs` interprets the values. Errors must
//! never quote a value, or a name that may be a piece of a password.

use std::borrow::Borrow;

use percent_encoding::percent_decode_str;

use super::keywords::{self, Parameters, keyword};
use crate::config::url::{HINT_ENCODE, has_login, has_stray_password, is_among, names_password};
use crate::text::{split_unescaped, unquoted};

/// The error text for a string that has none of the accepted forms.
pub(crate) const FORM: &str = "expected postgres://user:password@host:port/database";

const HINT_SEPARATORS: &str = "in a URL, write parameters as ?a=1&b=2; in key=value text, separate them with \
    spaces or with semicolons, but not both";

/// Splits a connection string in any of the accepted forms into its parameters.
///
/// # Errors
/// The error says what is wrong with the text, and quotes no value from it.
pub(crate) fn parse(text: &str) -> Result<Parameters, String> {
    let text = text.trim();
    let (is_jdbc, text) = match text.strip_prefix("jdbc:") {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let mut found = match text.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) {
        Some((scheme, rest)) if is_postgres(scheme) => parse_url(rest, is_jdbc)?,
        Some(_) => return Err(FORM.into()),
        // A connection string for PHP's PDO begins with the driver's name.
        None => parse_pairs(text.strip_prefix("pgsql:").unwrap_or(text))?,
    };
    keywords::resolve_ssl(&mut found, is_jdbc)?;
    Ok(found)
}

/// Rejects a password inside another parameter's value, where it ends up if the user wrote a wrong separator. The
/// values of other parameters appear in logs and errors.
pub(super) fn reject_misplaced_password(parameters: &Parameters) -> Result<(), String> {
    for (keyword, value) in parameters {
        let may_be_password = match *keyword {
            "password" => false,
            "application_name" => names_password(value),
            // An option with a dot in its name, such as `-c app.password=...`, is the application's own setting and is
            // allowed.
            "options" => value.split(" -").any(|option| {
                let name = option.split('=').next().unwrap_or(option);
                names_password(option) && !name.contains('.')
            }),
            _ => names_password(value) || has_login(value),
        };
        if may_be_password {
            return Err(format!("{keyword} seems to hold a password: {HINT_SEPARATORS}"));
        }
    }
    Ok(())
}

/// Returns whether a URL scheme means PostgreSQL. SQLAlchemy appends its driver after a `+`, as in
/// `postgresql+asyncpg`.
fn is_postgres(scheme: &str) -> bool {
    let (server, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    is_among(server, &["postgres", "postgresql", "pgsql", "pdo_pgsql", "postgis", "ecto"])
        && !is_among(driver, &["ssl", "tls"])
}

fn parse_url(rest: &str, is_jdbc: bool) -> Result<Parameters, String> {
    let (before_query, query) = rest.split_once('?').unwrap_or((rest, ""));
    if has_stray_password(before_query) {
        return Err(HINT_SEPARATORS.into());
    }
    // A second `@` means that the password is not percent-encoded. Errors would show the rest of the password as a
    // host.
    if before_query.matches('@').count() > 1 {
        return Err(HINT_ENCODE.into());
    }

    let (credentials, location) = before_query.split_once('@').unwrap_or(("", before_query));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
    let mut found = Parameters::new();
    insert(&mut found, "user", user)?;
    insert(&mut found, "password", password)?;
    insert(&mut found, "dbname", database)?;
    insert_hosts(&mut found, hosts)?;

    // If the query contains an `@`, the `?` may belong to a password, and the parameter names may be pieces of that
    // password.
    let may_be_password = query.contains('@');
    let mut pairs = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) =
            pair.split_once('=').ok_or_else(|| format!("has a parameter without a value: {HINT_ENCODE}"))?;
        pairs.push((name, decoded(&value.replace('+', if is_jdbc { " " } else { "+" }))?));
    }

    let [hosts, addresses, ports] = ["host", "hostaddr", "port"].map(|name| values_of(name, &pairs));
    keywords::add(&mut found, pairs, may_be_password)?;
    insert_repeated(&mut found, &hosts, &addresses, &ports);
    Ok(found)
}

/// Returns all non-empty values that are given for a keyword, in order.
fn values_of(wanted: &str, pairs: &[(&str, String)]) -> Vec<String> {
    let given = pairs.iter().filter(|(name, value)| keyword(name) == Some(wanted) && !value.is_empty());
    given.map(|(_, value)| value.clone()).collect()
}

/// Treats `?host=a:1&host=b:2` as a list of servers, as SQLAlchemy does. libpq would silently keep only the last host.
fn insert_repeated(found: &mut Parameters, hosts: &[String], addresses: &[String], ports: &[String]) {
    if !hosts.is_empty() {
        found.insert("host", hosts.join(","));
    }
    // With a single server, a repeated `hostaddr` or `port` is not a list: its last value counts, as for any other
    // parameter.
    let has_several = match found.get("host") {
        Some(list) => list.contains(','),
        None => addresses.join(",").contains(','),
    };
    for (keyword, values) in [("hostaddr", addresses), ("port", ports)] {
        if has_several && !values.is_empty() {
            found.insert(keyword, values.join(","));
        }
    }

    // For libpq, a colon in the path of a socket directory is part of the path and does not begin a port.
    if matches!(hosts, [only] if only.starts_with('/')) {
        return;
    }
    let mut names = Vec::new();
    let mut own_ports = Vec::new();
    for host in hosts.iter().flat_map(|list| list.split(',')) {
        // Text that is not `host:port` may be an IPv6 address, so it is passed on as a host and validated later.
        let HostAndPort { name, port } = host_and_port(host).unwrap_or(HostAndPort { name: host, port: "" });
        names.push(name);
        own_ports.push(port);
    }
    insert_servers(found, &names, &own_ports);
}

/// Parses `host:port,host:port` into the parameters `host` and `port`.
fn insert_hosts(found: &mut Parameters, hosts: &str) -> Result<(), String> {
    if hosts.is_empty() {
        return Ok(());
    }

    let mut names = Vec::new();
    let mut ports = Vec::new();
    for host in hosts.split(',') {
        let HostAndPort { name, port } = host_and_port(host)?;
        names.push(decoded(name)?);
        ports.push(port);
    }
    // Reject a decoded `@`, which suggests credentials, and a decoded comma, which would later split the name into two
    // hosts.
    if names.iter().any(|name| name.contains(['@', ','])) {
        return Err(HINT_ENCODE.into());
    }
    insert_servers(found, &names, &ports);
    Ok(())
}

/// Sets the parameters `host` and `port`. A host without its own port gets the existing value of `port`, or 5432.
fn insert_servers(found: &mut Parameters, names: &[impl Borrow<str>], ports: &[&str]) {
    if !names.is_empty() {
        found.insert("host", names.join(","));
    }
    if ports.iter().any(|port| !port.is_empty()) {
        let default = found.get("port").map_or("5432", String::as_str);
        let ports: Vec<_> = ports.iter().map(|&port| if port.is_empty() { default } else { port }).collect();
        found.insert("port", ports.join(","));
    }
}

struct HostAndPort<'a> {
    name: &'a str,
    /// The port is empty if the text has none.
    port: &'a str,
}

/// Splits `host`, `host:port` or `[address]:port` into the host and the port.
fn host_and_port(text: &str) -> Result<HostAndPort<'_>, String> {
    let (name, rest) = match text.strip_prefix('[') {
        Some(address) => address.split_once(']').ok_or(FORM)?,
        None => text.split_at_checked(text.find(':').unwrap_or(text.len())).ok_or(FORM)?,
    };
    match rest.strip_prefix(':') {
        None if rest.is_empty() => Ok(HostAndPort { name, port: "" }),
        Some(port) if port.bytes().all(|byte| byte.is_ascii_digit()) => Ok(HostAndPort { name, port }),
        _ => Err(HINT_ENCODE.into()),
    }
}

fn insert(found: &mut Parameters, name: &'static str, value: &str) -> Result<(), String> {
    if !value.is_empty() {
        found.insert(name, decoded(value)?);
    }
    Ok(())
}

fn decoded(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| format!("is not valid UTF-8 after percent-decoding: {HINT_ENCODE}"))?;
    Ok(decoded.into_owned())
}

/// Parses `keyword=value` pairs that are separated by spaces, as in libpq, or by semicolons, as in Npgsql and PDO.
fn parse_pairs(text: &str) -> Result<Parameters, String> {
    // For libpq a semicolon is an ordinary character, which a password may contain. So semicolons count as separators
    // only if splitting at them gives a `host=...` pair of its own.
    let is_host = |(name, value): (&str, &str)| keyword(name.trim()) == Some("host") && !value.contains('=');
    let has_semicolons =
        text.contains(';') && text.split(';').filter_map(|pair| pair.split_once('=')).any(is_host);
    let read_value = if has_semicolons { semicolon_value } else { libpq_value };

    let mut pairs = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (name, value) = rest.split_once('=').ok_or(FORM)?;
        let (value, after) = read_value(value.trim_start())?;
        pairs.push((name.trim(), value));
        rest = after.trim_start_matches(|c: char| c.is_whitespace() || c == ';');
    }

    // A single pair may really be a Base64 password that ends with `=`, so an error must not quote its name.
    let may_be_password = pairs.len() == 1 || has_login(text);
    let mut found = Parameters::new();
    keywords::add(&mut found, pairs, may_be_password)?;

    let has_port =
        |hosts: &&String| has_semicolons && hosts.split(',').any(|host| host.matches(':').count() == 1);
    if let Some(hosts) = found.get("host").filter(has_port).cloned() {
        insert_hosts(&mut found, &hosts)?;
    }
    Ok(found)
}

/// Parses a value that ends at a semicolon, and returns it with the remaining text. The value may be in single or
/// double quotes; inside them, a doubled quote stands for one quote.
fn semicolon_value(text: &str) -> Result<(String, &str), String> {
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        let (value, after) = text.split_once(';').unwrap_or((text, ""));
        return Ok((value.trim_end().into(), after));
    };
    unquoted(text, quote).ok_or_else(|| "has a value without its closing quote".into())
}

/// Parses a value that ends at a space or is in single quotes, and returns it with the remaining text. A backslash
/// escapes the next character.
fn libpq_value(text: &str) -> Result<(String, &str), String> {
    let Some(inside) = text.strip_prefix('\'') else { return Ok(split_unescaped(text, char::is_whitespace)) };
    let (value, rest) = split_unescaped(inside, |c| c == '\'');
    Ok((value, rest.strip_prefix('\'').ok_or("has a value without its closing quote")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_keyword_value_strings_are_parsed() {
        let cases: &[(&str, &[(&str, &str)])] = &[
            ("", &[]),
            ("postgres://", &[]),
            ("postgres:///app", &[("dbname", "app")]),
            ("postgresql://u@h", &[("host", "h"), ("user", "u")]),
            (
                "postgres://u:a%40b%2F@h1:1,h2/d?sslmode=verify-full&options=-c%20a%3Db",
                &[
                    ("dbname", "d"),
                    ("host", "h1,h2"),
                    ("options", "-c a=b"),
                    ("password", "a@b/"),
                    ("port", "1,5432"),
                    ("sslmode", "verify-full"),
                    ("user", "u"),
                ],
            ),
            ("postgres://u:a/b@h/d", &[("dbname", "d"), ("host", "h"), ("password", "a/b"), ("user", "u")]),
            ("postgres://[::1]:7/d", &[("dbname", "d"), ("host", "::1"), ("port", "7")]),
            ("postgres://%2Frun%2Fpg/d", &[("dbname", "d"), ("host", "/run/pg")]),
            (
                "postgres://h/d?application_name=a@b",
                &[("application_name", "a@b"), ("dbname", "d"), ("host", "h")],
            ),
            (
                r"host = /run/pg  user='a b' password=it\'s\\ passfile='/x\'y' port=''",
                &[("host", "/run/pg"), ("passfile", "/x'y"), ("password", r"it's\"), ("user", "a b")],
            ),
        ];
        for (text, expected) in cases {
            let expected: Parameters =
                expected.iter().map(|(name, value)| (keyword(name).unwrap(), (*value).into())).collect();
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn connection_strings_of_other_drivers_parse_like_their_libpq_equivalents() {
        for (other_form, libpq) in [
            ("jdbc:postgresql://h?ssl=true&password=a+b%2B", "host=h sslmode=verify-full password='a b+'"),
            ("jdbc:postgresql://h?ssl=true&sslmode=require", "host=h sslmode=require"),
            ("jdbc:postgresql://h?targetServerType=master", "host=h target_session_attrs=primary"),
            ("postgresql+asyncpg://h?ssl=require&password=a+b", "host=h sslmode=require password=a+b"),
            (
                "Server=a:1,b; Port=2; SSL Mode=VerifyCA; Root Certificate=/c a;",
                "host=a,b port=1,2 sslmode=verify-ca sslrootcert='/c a'",
            ),
            (r#"Password="a;""b\";Host=::1"#, r#"host=::1 password=a;"b\\"#),
            ("pgsql:host=h;password=a://b==", "password=a://b== host=h"),
            (
                "postgres://h?pool_max_conns=9&pool_max_conn_lifetime=1h&default_query_exec_mode=exec",
                "host=h",
            ),
            ("postgres://h?sslmode=require&supa=base-pooler.x&uselibpqcompat=true", "host=h sslmode=require"),
        ] {
            assert_eq!(parse(other_form).unwrap(), parse(libpq).unwrap(), "{other_form}");
        }
        assert_eq!(parse("password=a;port=1 host=h").unwrap()["password"], "a;port=1");
    }

    #[test]
    fn repeated_host_parameters_in_a_url_form_a_list_of_servers() {
        for (url, libpq) in [
            ("postgresql+psycopg://?host=a&host=/run/pg&port=7", "host=a,/run/pg port=7"),
            ("postgresql://?host=a:1&host=b:2&host=c", "host=a,b,c port=1,2,5432"),
            ("postgresql://?host=a:1&port=7&host=b", "host=a,b port=1,7"),
            ("postgresql://?host=a&port=1&host=b&port=2", "host=a,b port=1,2"),
            ("postgresql://?host=a,b&host=&host=c", "host=a,b,c"),
            ("postgresql://?host=/run/pg:1&host=[::1]:2&host=::1", "host=/run/pg,::1,::1 port=1,2,5432"),
            ("postgresql://?host=a:1", "host=a port=1"),
            ("postgresql://a,b?port=1&port=2", "host=a,b port=1,2"),
            ("postgresql://?hostaddr=::1&hostaddr=::2&port=1&port=2", "hostaddr=::1,::2 port=1,2"),
            ("postgresql://?host=a&hostaddr=::1&host=b&hostaddr=::2", "host=a,b hostaddr=::1,::2"),
        ] {
            assert_eq!(parse(url).unwrap(), parse(libpq).unwrap(), "{url}");
        }
    }

    #[test]
    fn other_repeated_parameters_keep_their_last_value() {
        for (text, libpq) in [
            ("postgres://h?sslmode=disable&sslmode=require", "host=h sslmode=require"),
            ("postgres://u@h/d?user=v&dbname=e&options=a&options=b", "host=h user=v dbname=e options=b"),
            ("postgres://h:1?port=2&port=3&hostaddr=::1&hostaddr=::2", "host=h port=3 hostaddr=::2"),
            ("postgres://localhost:1?host=/run/pg:2", "host=/run/pg:2 port=1"),
            ("host=a port=1 host=b port=2", "host=b port=2"),
        ] {
            assert_eq!(parse(text).unwrap(), parse(libpq).unwrap(), "{text}");
        }
    }

    #[test]
    fn errors_name_the_mistake_without_quoting_a_secret() {
        for (text, word) in [
            ("secret", "expected postgres://"),
            ("mysql://u:secret@h/d", "expected postgres://"),
            ("postgres://u:sec@secret@h/d", "percent-encoded"),
            ("postgres://u:sec?secret@h/d", "percent-encoded"),
            ("postgres://u:x@corp/secret@127.0.0.1:5432/d", "percent-encoded"),
            ("postgres://u:x@secret/y@h", "percent-encoded"),
            ("postgres://u:x/y@secret@h/d", "percent-encoded"),
            ("postgres://h%2Fx/d@h/e@secret", "percent-encoded"),
            ("postgres://h:secret/d", "percent-encoded"),
            ("postgres://u:%ffsecret@h/d", "UTF-8"),
            ("postgres://u:secret@h/d?nope=1", "\"nope\" is not supported"),
            ("postgres://u:5?secret=x@h/d", "percent-encoding"),
            ("postgres://h/d?postgres://u:secret=1", "parameter number 1"),
            ("postgres://u:secret@h/d?sslmode", "without a value"),
            ("postgres://u:secret@[::1/d", "expected postgres://"),
            ("host=h password=a secret=c", "parameter number 3"),
            ("service=secret", "\"service\" is not supported"),
            ("host=h password=a secret", "expected postgres://"),
            ("jdbc:postgresql://h/d?password=a&secret=c", "parameter number 2"),
            ("jdbc:postgresql://h/d?password=secret&sslfactory=x", "sslfactory"),
            ("postgres://h/d?ssl=true", "write sslmode=verify-full"),
            ("postgres://h/d?ssl=true&sslmode=disable", "write sslmode=verify-full"),
            ("postgres://h/d?pool_max_conns=9&rejectUnauthorized=true", "rejectUnauthorized"),
            ("postgres://h/d?pool_sslmode=verify-full", "pool_sslmode"),
            ("postgres+ssl://h/d", "expected postgres://"),
            ("Host=h;Password=secret;Trust Server Certificate=false", "Trust Server Certificate"),
            ("secret==", "parameter number 1"),
            ("host=h password='secret", "closing quote"),
        ] {
            let reason = parse(text).unwrap_err();
            assert!(reason.contains(word) && !reason.contains("secret"), "{text}: {reason}");
        }
    }
}
