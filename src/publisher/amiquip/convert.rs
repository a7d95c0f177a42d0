//! Converts our messages to the client library's types, and the client's errors to ours. No other file of the
//! publisher may search the error texts of the broker or of the TLS library.

use amiquip::{AmqpProperties, AmqpValue, Channel, FieldTable, Publish};
use serde_json::Value;

use crate::error::{Error, Kind, Server};
use crate::event::Reason;
use crate::message::Message;

use crate::config::LoginNames;
use crate::config::url::broker::BrokerAddress;

// These are reply codes of AMQP 0-9-1, with the names that the specification gives them.
pub(in crate::publisher) const ACCESS_REFUSED: u16 = 403;
pub(in crate::publisher) const NOT_FOUND: u16 = 404;
pub(in crate::publisher) const RESOURCE_LOCKED: u16 = 405;
pub(in crate::publisher) const PRECONDITION_FAILED: u16 = 406;
const NOT_ALLOWED: u16 = 530;

/// Passes the message to the client's I/O thread. `Ok` does not mean that the broker has received the message.
pub(in crate::publisher) fn publish(channel: &Channel, message: &Message) -> amiquip::Result<()> {
    channel.basic_publish(
        message.exchange.as_str(),
        Publish {
            body: &message.body,
            routing_key: message.routing_key.clone(),
            mandatory: message.mandatory,
            immediate: false,
            properties: properties(message),
        },
    )
}

fn properties(message: &Message) -> AmqpProperties {
    let ours = message.properties();
    let mut properties = AmqpProperties::default()
        .with_delivery_mode(ours.delivery_mode)
        .with_message_id(ours.message_id.into())
        .with_type_(ours.r#type.into())
        .with_app_id(ours.app_id.into());
    if let Some(name) = ours.content_type {
        properties = properties.with_content_type(name.into());
    }
    if let Some(name) = ours.content_encoding {
        properties = properties.with_content_encoding(name.into());
    }
    if let Some(priority) = ours.priority {
        properties = properties.with_priority(priority);
    }
    if let Some(id) = ours.correlation_id {
        properties = properties.with_correlation_id(id.into());
    }
    if let Some(queue) = ours.reply_to {
        properties = properties.with_reply_to(queue.into());
    }
    if let Some(ms) = ours.expiration {
        properties = properties.with_expiration(ms);
    }
    if let Some(seconds) = ours.timestamp {
        properties = properties.with_timestamp(seconds);
    }
    let headers = table(message.plain_headers());
    if headers.is_empty() { properties } else { properties.with_headers(headers) }
}

/// Converts JSON headers to an AMQP field table.
pub(crate) fn table<'a>(object: impl IntoIterator<Item = (&'a String, &'a Value)>) -> FieldTable {
    object.into_iter().map(|(name, value)| (name.clone(), field(value))).collect()
}

/// Converts a JSON value to the AMQP value of the same type. A number that fits neither type is a string by now
/// (`message/numbers.rs`).
fn field(value: &Value) -> AmqpValue {
    match value {
        Value::Null => AmqpValue::Void,
        Value::Bool(flag) => AmqpValue::Boolean(*flag),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => AmqpValue::LongLongInt(integer),
            None => AmqpValue::Double(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(text) => AmqpValue::LongString(text.clone()),
        Value::Array(items) => AmqpValue::FieldArray(items.iter().map(field).collect()),
        Value::Object(inner) => AmqpValue::FieldTable(table(inner)),
    }
}

/// Says whether an error closed only a channel or the whole connection, and gives the reason.
pub(crate) enum Closed {
    Channel(ChannelError),
    Connection(String),
}

impl Closed {
    pub(in crate::publisher) fn of(error: &amiquip::Error) -> Self {
        match error {
            // The broker's auth backend (an LDAP server, for example) could not check the permission. No event is at
            // fault, so this counts as a connection error. Older brokers send the same error when the connection's
            // token has expired.
            amiquip::Error::ServerClosedChannel { code: ACCESS_REFUSED, message, .. }
                if names_backend_error(message) =>
            {
                Self::Connection(describe(error))
            }
            amiquip::Error::ServerClosedChannel { code, message, .. } => {
                Self::Channel(ChannelError { code: *code, text: message.clone() })
            }
            other => Self::Connection(describe(other)),
        }
    }
}

/// The reply code and text with which the broker closed a channel.
#[derive(Debug, Clone)]
pub(crate) struct ChannelError {
    pub(in crate::publisher) code: u16,
    pub(in crate::publisher) text: String,
}

impl ChannelError {
    pub(in crate::publisher) fn reason(&self) -> Reason {
        match self.code {
            ACCESS_REFUSED => Reason::Denied,
            NOT_FOUND => Reason::NoExchange,
            _ if self.text.contains("message size ") => Reason::TooLarge,
            _ => Reason::Other,
        }
    }

    /// Returns whether this is an access error whose text the broker has cut off at 255 bytes. If the real cause is a
    /// failure of the broker's auth backend, the text says so only at its end, so that part may be missing.
    pub(in crate::publisher) fn is_truncated_denial(&self) -> bool {
        self.code == ACCESS_REFUSED && self.text.ends_with("...")
    }

    /// Returns whether this error means that no message can be published to `exchange`, because the exchange is
    /// missing or internal, or the user lacks the write permission. A denied topic permission also names the
    /// exchange, but concerns only one routing key.
    pub(in crate::publisher) fn is_about(&self, exchange: &str) -> bool {
        let name = if exchange.is_empty() { "amq.default" } else { exchange };
        let is_named = self.text.contains(&format!("exchange '{name}'"));
        matches!(self.code, ACCESS_REFUSED | NOT_FOUND) && is_named && !self.text.contains("access to topic")
    }

    /// Returns whether a topic permission denies the message's routing key on its exchange.
    pub(in crate::publisher) fn denies_topic_of(&self, message: &Message) -> bool {
        let Message { exchange, routing_key, .. } = message;
        self.code == ACCESS_REFUSED
            && self.text.contains(&format!("access to topic '{routing_key}' in exchange '{exchange}'"))
    }
}

impl std::fmt::Display for ChannelError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.text, self.code)
    }
}

/// Describes an error of the client in words. The text cannot contain the URL, because the client is never given one.
pub(in crate::publisher) fn describe(error: &amiquip::Error) -> String {
    match error {
        amiquip::Error::ServerClosedConnection { code, message } => format!("{message} ({code})"),
        amiquip::Error::ServerClosedChannel { code, message, .. } => format!("{message} ({code})"),
        // Our `FrameFilter` raises this error when the server sends an invalid frame. Its text is already a full
        // explanation, so it is used as it is.
        amiquip::Error::IoErrorReadingSocket { source }
            if source.kind() == std::io::ErrorKind::InvalidData =>
        {
            source.to_string()
        }
        amiquip::Error::ExhaustedChannelIds => {
            "the number of channels opened has reached the broker's limit channel_max".into()
        }
        amiquip::Error::EventLoopDropped => "the connection ended".into(),
        amiquip::Error::IoThreadPanic => "the AMQP client's I/O thread panicked".into(),
        other => other.to_string(),
    }
}

/// Converts a failure to connect to one node into our error, with a remedy where one is known. `nodes.rs` later
/// prefixes the text with the broker's name.
pub(in crate::publisher) fn opening_failed(
    address: &BrokerAddress,
    names: &LoginNames,
    error: &amiquip::Error,
) -> Error {
    use amiquip::Error::*;
    const TLS_PORT: &str =
        "check that RabbitMQ is running, and that this port uses TLS, as 5671 does by default";
    const AT_LIMIT: &str = "raise that limit in RabbitMQ; a relay needs one connection, \
                            and two channels more than its setting workers";

    let denied = Kind::Denied(Server::Broker);
    let unavailable = Kind::Unavailable(Server::Broker);
    let failed = |kind, why: &str| Error::new(kind, format!("failed: {why}"));
    let LoginNames { url, check_credentials } = names;
    let vhost = &address.vhost;
    match error {
        // The client also reports invalid credentials when the broker ends the connection during the login for
        // another reason.
        InvalidCredentials => {
            failed(denied, "login refused, or the broker ended the connection during the login")
                .with_remedy(format!("{check_credentials}; the URL's virtual host is {vhost:?}"))
        }
        ServerClosedConnection { code: NOT_ALLOWED, message } if names_limit(message) => {
            failed(unavailable, message).with_remedy(AT_LIMIT)
        }
        ServerClosedConnection { code: NOT_ALLOWED | ACCESS_REFUSED, message }
            if names_backend_error(message) || message.contains("limit cannot be queried") =>
        {
            failed(unavailable, message).with_remedy("see the log of that RabbitMQ node")
        }
        ExhaustedChannelIds => failed(unavailable, &describe(error)).with_remedy(AT_LIMIT),
        ServerClosedConnection { code: NOT_ALLOWED | ACCESS_REFUSED, message } => failed(denied, message)
            .with_remedy(format!(
                "check the virtual host in {url}, read as {vhost:?}, and the user's permissions on it"
            )),
        #[cfg(feature = "tls")]
        TlsHandshake { source } if source.to_string().contains("certificate") => {
            failed(Kind::Configuration, &source.to_string())
                .with_remedy(format!("check the broker's certificate, and cacertfile in {url}"))
        }
        #[cfg(feature = "tls")]
        TlsHandshake { source } => failed(unavailable, &format!("the TLS handshake: {source}"))
            .with_remedy(format!("{TLS_PORT}; a port without TLS, such as 5672, needs amqp:// in {url}")),
        // With TLS 1.3 the broker rejects a client certificate only after the handshake, so the alert arrives as a
        // read error.
        IoErrorReadingSocket { source } if source.to_string().contains("alert") => {
            failed(Kind::Configuration, &source.to_string()).with_remedy(format!(
                "if the broker requires a client certificate, check certfile and keyfile in {url}"
            ))
        }
        // A TLS listener answers plain AMQP with an alert, which is not an AMQP frame, or it closes or resets the
        // connection.
        UnexpectedSocketClose | MalformedFrame | IoErrorReadingSocket { .. } => {
            failed(unavailable, &describe(error)).with_remedy(match address.tls {
                None => format!(
                    "check that RabbitMQ is running, and that this is its AMQP port (5672 by default); \
                     a TLS port needs amqps:// in {url}"
                ),
                Some(_) => TLS_PORT.into(),
            })
        }
        ForkFailed { .. } => failed(Kind::Internal, &describe(error)),
        _ => failed(unavailable, &describe(error)),
    }
}

/// Returns whether an error text says that the broker's limit on connections or channels was reached. Searching for
/// "limit" alone would also match names that contain the word.
pub(in crate::publisher) fn names_limit(text: &str) -> bool {
    ["connection limit (", "number of channels opened"].iter().any(|words| text.contains(words))
}

/// Returns whether the broker ended a connection with this text because of a crash of its own.
pub(in crate::publisher) fn is_internal_error(text: &str) -> bool {
    text.ends_with("INTERNAL_ERROR (541)")
}

/// Returns whether an error text says that an auth backend failed, as opposed to denying access. Only the text after
/// the user name is searched, because a routing key earlier in the text may contain any words.
fn names_backend_error(text: &str) -> bool {
    text.rsplit_once(" refused for user '").is_some_and(|(_, rest)| rest.contains("', backend "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_auth_backend_error_counts_as_a_connection_error_and_not_a_channel_error() {
        let closed = |end| {
            let message =
                format!("ACCESS_REFUSED - access to exchange 'x' in vhost '/' refused for user 'u'{end}");
            Closed::of(&amiquip::Error::ServerClosedChannel { channel_id: 1, code: 403, message })
        };
        assert!(matches!(closed(""), Closed::Channel(_)));
        assert!(matches!(
            closed(", backend rabbit_auth_backend_oauth2 returned an error: ..."),
            Closed::Connection(_)
        ));
    }

    #[test]
    fn header_values_keep_their_json_types() {
        let cases = [
            ("null", AmqpValue::Void),
            ("true", AmqpValue::Boolean(true)),
            ("-1", AmqpValue::LongLongInt(-1)),
            ("9223372036854775807", AmqpValue::LongLongInt(i64::MAX)),
            ("18446744073709551615", AmqpValue::Double(18_446_744_073_709_551_615.0)),
            ("1.5", AmqpValue::Double(1.5)),
            (r#""x""#, AmqpValue::LongString("x".into())),
            (
                r#"[1,"x"]"#,
                AmqpValue::FieldArray(vec![AmqpValue::LongLongInt(1), AmqpValue::LongString("x".into())]),
            ),
        ];
        for (json, expected) in cases {
            assert_eq!(field(&serde_json::from_str(json).unwrap()), expected, "{json}");
        }
    }
}
