//! What is wrong, how bad it is, and what to do. Like an error, a finding is a value that every layer may return.

use std::fmt;

use crate::error::{Error, Kind};

/// The verdict on an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// As it should be.
    Ok,
    /// It works, but not as well as it might, or not for long.
    Warning,
    /// Events would not be sent. The kind says who can fix it.
    Error(Kind),
}

/// What was found about one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// What was looked at, such as `database`. These names stay.
    pub item: &'static str,
    /// The verdict.
    pub state: State,
    /// In words, one line without a secret.
    pub text: String,
    /// What to do, where that is known.
    pub remedy: Option<String>,
}

impl Finding {
    /// It is as it should be.
    pub fn ok(item: &'static str, text: impl Into<String>) -> Self {
        Self { item, state: State::Ok, text: text.into(), remedy: None }
    }

    /// It might be better.
    pub fn warning(item: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { item, state: State::Warning, text: text.into(), remedy: Some(remedy.into()) }
    }

    /// It is wrong.
    pub fn error(item: &'static str, kind: Kind, text: impl Into<String>) -> Self {
        Self { item, state: State::Error(kind), text: text.into(), remedy: None }
    }

    /// The item could not be checked.
    pub fn of(item: &'static str, error: &Error) -> Self {
        Self { remedy: error.remedy().map(Into::into), ..Self::error(item, error.kind(), error.what()) }
    }

    /// Ok with this text, or the error.
    pub(crate) fn tried(item: &'static str, text: Result<impl Into<String>, Error>) -> Self {
        text.map_or_else(|error| Self::of(item, &error), |text| Self::ok(item, text))
    }

    /// Adds what to do.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Makes it an error of the configuration, if events cannot be sent because of it.
    pub(crate) fn fatal_if(self, is_fatal: bool) -> Self {
        if is_fatal { Self { state: State::Error(Kind::Configuration), ..self } } else { self }
    }

    /// Whether events are not sent because of it.
    pub fn is_error(&self) -> bool {
        matches!(self.state, State::Error(_))
    }

    /// The error that ends a command, if it is one.
    pub(crate) fn to_error(&self) -> Option<Error> {
        let State::Error(kind) = self.state else { return None };
        Some(Error::new(kind, self.to_string()))
    }

    pub(crate) fn log(&self) {
        log::log!(if self.is_error() { log::Level::Error } else { log::Level::Warn }, "{self}");
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.remedy.iter().try_for_each(|remedy| write!(f, ": {remedy}"))
    }
}
