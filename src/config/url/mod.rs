//! Parses the database's and the broker's URLs, and never connects. The two grammars differ, so each has its own
//! parser.
//!
//! This file holds the helpers that both parsers share: comparing parameter names, and detecting text that may be a
//! password or a private key.

pub(crate) mod broker;
pub(crate) mod database;

use crate::text::holds_comment;

/// The error text for the content of a file that was given in place of its path.
pub(crate) const PATH_EXPECTED: &str = "expected the path of a file, and not its content";

/// The error text for a URL whose password seems to contain a character that separates the parts of a URL.
const HINT_ENCODE: &str = "a password with @, /, :, ?, # or % in it must be percent-encoded (@ is %40, / is \
    %2F, : is %3A, ? is %3F, # is %23, % is %25)";

/// A longer text that is no absolute path is taken for a file's content, so that a key is hidden in any encoding.
const RELATIVE_PATH_MAX: usize = 127;

/// The length of the shortest private key in Base64, which is an Ed25519 key.
const KEY_CHARS_MIN: usize = 64;

/// Returns whether a text may be a private key, or a connection string in any driver's format. Callers hide such a
/// text, because a URL that was given in the wrong place may hold a password.
pub(crate) fn may_be_secret(text: &str) -> bool {
    text.contains("://")
        || text.to_ascii_lowercase().contains("password\"")
        || has_login(text)
        || names_password(text)
        || is_key_or_certificate(text)
}

/// Returns whether a text that should be a path is a file's content instead. People paste that content into a variable
/// on platforms that have no files.
pub(crate) fn is_file_content(text: &str) -> bool {
    let is_long = text.len() > RELATIVE_PATH_MAX && !text.starts_with(['/', '.']);
    is_long || is_key_or_certificate(text) || text.trim().contains('\n')
}

/// Returns whether a text holds PEM, as it is or in Base64, or consists of the lines between PEM's header and footer.
pub(crate) fn is_key_or_certificate(text: &str) -> bool {
    // The second text is the Base64 of the first.
    if text.contains("-----BEGIN") || text.contains("LS0tLS1CRUdJT") {
        return true;
    }
    // Quotes, and line ends that are written as `\n`, may be part of a variable's value.
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || c.is_whitespace() || "+/=\\".contains(c);
    let bare = text.trim().trim_matches(['"', '\'']);
    // Every key in DER begins with the byte 0x30, which Base64 writes as `M`.
    bare.starts_with('M') && bare.len() >= KEY_CHARS_MIN && bare.chars().all(is_base64)
}

/// Returns whether a text contains `user:password@`.
pub(crate) fn has_login(text: &str) -> bool {
    text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'))
}

/// Returns whether a text contains `password=`, `Pwd =` or a similar assignment.
pub(crate) fn names_password(text: &str) -> bool {
    text.to_ascii_lowercase().rsplit('=').skip(1).any(|before| {
        let key = before.trim_end().rsplit(|c: char| !c.is_alphabetic()).next().unwrap_or_default();
        key.ends_with("password") || matches!(key, "passwd" | "pass" | "pwd" | "psw")
    })
}

/// Returns whether `password=` follows a wrong separator or stands in place of the user name. `before_query` is the
/// part of a URL between `://` and `?`.
pub(crate) fn has_stray_password(before_query: &str) -> bool {
    let is_separator = |c: char| "/;&,".contains(c) || c.is_whitespace();
    let follows_separator =
        before_query.split_once(is_separator).is_some_and(|(_, rest)| names_password(rest));
    let replaces_user = before_query.split(':').next().is_some_and(names_password);
    follows_separator || replaces_user
}

/// Adds the advice to encode the password to the `reason` why a URL is invalid, if an `@` follows the URL's `?`. That
/// `?` is then probably a part of the password.
fn with_encoding_hint(reason: String, url: &str) -> String {
    let is_suspect = url.contains("://") && url.split_once('?').is_some_and(|(_, query)| query.contains('@'));
    if is_suspect && !reason.contains(HINT_ENCODE) { format!("{reason}; {HINT_ENCODE}") } else { reason }
}

/// Puts a comment first among the causes why a URL is invalid, if the URL seems to end with one. The parser's `reason`
/// stays, because a password may also hold a space and a `#`.
pub(crate) fn with_comment_hint(reason: Option<String>, url: &str) -> Option<String> {
    if !holds_comment(url) {
        return reason;
    }
    let hint = "seems to end with a comment, which belongs on a line of its own";
    Some(match reason {
        Some(reason) => format!("{hint}; if it has no comment: {reason}"),
        None => hint.into(),
    })
}

/// Returns whether a name is in a list, in any spelling that [`is_same_name`] accepts.
pub(crate) fn is_among(name: &str, list: &[&str]) -> bool {
    list.iter().any(|entry| is_same_name(name, entry))
}

/// Returns whether two names are equal apart from case, spaces, `_` and `-`, as `sslmode` and `SSL Mode` are.
fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b" _-".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

/// Describes a parameter for an error message: by its name, or by its position if the name may be a piece of a
/// password.
pub(crate) fn describe_parameter(name: &str, index: usize, may_be_password: bool) -> String {
    let is_name =
        name.len() <= 40 && name.bytes().all(|byte| byte.is_ascii_alphabetic() || b" _-.[]".contains(&byte));
    if is_name && !may_be_password {
        return format!("the parameter {name:?}");
    }
    format!(
        "parameter number {} (its name is hidden, because it may be part of a password that needs quotes or \
         percent-encoding)",
        index + 1
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_a_login_or_a_named_password_may_be_a_secret() {
        for text in ["https://host/token", r#"{"Password": "x"}"#, "user:x@host", "host=h pwd=x"] {
            assert!(may_be_secret(text), "{text}");
        }
        assert!(!may_be_secret("/run/secrets/password"));
    }

    #[test]
    fn a_key_in_any_usual_form_is_file_content_but_a_path_is_not() {
        let body = format!("MC4CAQAw{}", "aB3+/".repeat(12));
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
        let encoded = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, &pem);
        for text in
            [pem.replace('\n', r"\n"), pem.replace('\n', " "), format!("'{body}'"), encoded, body, pem]
        {
            assert!(is_file_content(&text) && may_be_secret(&text), "{text}");
        }
        let long = "folder/".repeat(20);
        for path in
            ["key", "My Keys/client", "/etc/ssl/key\n", &format!("/{long}key"), &format!("./{long}key")]
        {
            assert!(!is_file_content(path) && !may_be_secret(path), "{path}");
        }
    }

    #[test]
    fn a_generated_password_is_taken_or_the_error_names_percent_encoding() {
        let specials = "!#$%&*()-_=+[]{}<>:?@/,;^|~".chars();
        let pairs = specials.clone().flat_map(|first| specials.clone().map(move |second| (first, second)));
        for (first, second) in pairs {
            for start in ["", "123", "sesame"] {
                let password = format!("{start}{first}sesame{second}sesame");
                let for_broker = broker::BrokerAddress::parse(&format!("amqp://app:{password}@mq/shop"));
                let for_database =
                    database::DatabaseAddress::parse(&format!("postgres://app:{password}@db/shop"), &[]);
                for parsed in [for_broker.map(|it| Some(it.password)), for_database.map(|it| it.password)] {
                    match parsed {
                        Ok(taken) => assert_eq!(taken.as_ref(), Some(&password)),
                        Err(reason) => assert!(
                            reason.contains("percent-encod") && !reason.contains("sesame"),
                            "{password}: {reason}"
                        ),
                    }
                }
            }
        }
    }

    #[test]
    fn an_error_that_no_password_can_cause_says_nothing_of_percent_encoding() {
        let reason = broker::BrokerAddress::parse("amqp://app:secret@mq:port?heartbeat=5").err().unwrap();
        assert!(reason.contains("invalid port") && !reason.contains("percent"), "{reason}");
    }
}
