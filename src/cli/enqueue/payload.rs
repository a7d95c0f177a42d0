//! Reads the payload for `enqueue`, and checks that it is valid JSON if it is probably meant to be.

use std::fs;
use std::io::{IsTerminal, Read, stdin, stdout};
use std::path::Path;

use serde::de::IgnoredAny;
use serde_json::Value;

use crate::NewEvent;
use crate::config::settings::stray_chars::lookalike;
use crate::message::properties::{CONTENT_ENCODING, CONTENT_TYPE, is_json};
use crate::route::Route;

pub(super) enum PayloadInput {
    Argument(String),
    Piped(String),
    /// Bytes from standard input that a text column cannot hold, because they are not UTF-8 or contain a NUL.
    Binary(Vec<u8>),
}

impl PayloadInput {
    /// Returns the argument as the payload, or reads standard input if the argument is `-`. Fails if the payload is
    /// larger than `bytes_max`.
    pub(super) fn read(argument: String, bytes_max: usize) -> Result<Self, String> {
        let too_large = format!(
            "the payload is larger than payload_max, {bytes_max} bytes: \
             raise payload_max for this command and for the relay"
        );
        if argument != "-" {
            return if argument.len() > bytes_max { Err(too_large) } else { Ok(Self::Argument(argument)) };
        }

        let mut input = stdin().take(bytes_max as u64 + 1);
        let mut bytes = Vec::new();
        input
            .read_to_end(&mut bytes)
            .map_err(|error| format!("reading the payload from standard input failed: {error}"))?;
        if input.limit() == 0 {
            return Err(too_large);
        }
        if bytes.contains(&0) {
            return Ok(Self::Binary(bytes));
        }
        Ok(String::from_utf8(bytes).map_or_else(|error| Self::Binary(error.into_bytes()), Self::Piped))
    }

    /// Checks that the payload is valid JSON, if its content type is JSON or if it is text without a content type.
    /// Invalid JSON is an error if the payload is binary, was typed at a shell prompt, or has an explicit content type.
    /// Otherwise only a warning is returned, because a script may rely on the event being written.
    pub(super) fn check(
        &self,
        headers: Option<&Value>,
        route: Option<&Route>,
    ) -> Result<Option<String>, String> {
        let header = |name: &str| headers?.get(name)?.as_str();
        let content_type = match (header(CONTENT_TYPE), route) {
            (Some(own), _) => Some(own),
            (None, Some(route)) => route.content_type.as_deref(),
            (None, None) => return Ok(None),
        };
        if content_type.is_some_and(|name| !is_json(name)) || header(CONTENT_ENCODING).is_some() {
            return Ok(None);
        }

        let (Self::Argument(text) | Self::Piped(text)) = self else {
            let Some(content_type) = content_type else { return Ok(None) };
            return Err(format!(
                "the payload from standard input is binary, but its content type is {content_type}: \
                 describe the payload with --content-encoding or --content-type, \
                 or skip this check with --raw"
            ));
        };
        let Err(error) = serde_json::from_str::<IgnoredAny>(text) else { return Ok(None) };

        let is_argument = matches!(self, Self::Argument(_));
        let fix = if is_argument && Path::new(text).is_file() {
            "to send a file, give - as the payload and add < FILE"
        } else {
            "correct the payload"
        };
        let stray = text.chars().next().and_then(lookalike);
        let stray = stray.map(|name| format!("; it begins with {name}")).unwrap_or_default();
        let but = content_type.map(|name| format!(", but its content type is {name}")).unwrap_or_default();
        let reason = format!(
            "the payload is not JSON ({error}{stray}){but}: {fix}, or set the correct content type with \
             --content-type, or skip this check with --raw"
        );
        if header(CONTENT_TYPE).is_some() || (is_argument && is_typed_at_a_prompt()) {
            Err(reason)
        } else {
            Ok(Some(reason))
        }
    }

    pub(super) fn put_into(self, event: NewEvent) -> NewEvent {
        match self {
            Self::Argument(text) | Self::Piped(text) => event.payload(text),
            Self::Binary(bytes) => event.binary_payload(bytes),
        }
    }
}

/// Returns whether a person typed this command at a shell prompt. Having a terminal does not prove that, because a
/// script may have one too. But only an interactive shell gives each command its own process group within the shell's
/// session. Returns false on a system without `/proc`.
fn is_typed_at_a_prompt() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<_> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let [_state, _parent, group, session, ..] = fields[..] else { return false };
    stdin().is_terminal()
        && stdout().is_terminal()
        && group == std::process::id().to_string()
        && group != session
}
