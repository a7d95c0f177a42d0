//! Defines a finding, which says what was checked, how serious the result is, and what to do. Every layer may return
//! findings, as it may return errors.

use std::fmt;

use crate::error::remedy::Remedy;
use crate::error::{Error, Kind, text_of};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The check found no problem.
    Ok,
    /// The item works, but it could work better or may soon fail.
    Warning,
    /// The problem keeps events from being sent. The `Kind` gives the category of its cause.
    Error(Kind),
}

/// The result of checking one item, such as the database or the routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the checked item, such as `database`. These names do not change between releases.
    pub item: &'static str,
    /// The severity of the finding.
    pub state: State,
    /// A description of the result, in one line and without secrets.
    pub text: String,
    /// The action that the operator should take, if one is known.
    pub remedy: Option<String>,
    /// The remedy with its commands, of which `remedy` is the text. Only [`Finding::with_remedy`] sets the two.
    pub(crate) steps: Remedy,
}

impl Finding {
    /// Creates a finding for an item that has no problem.
    pub fn ok(item: &'static str, text: impl Into<String>) -> Self {
        Self { item, state: State::Ok, text: text.into(), remedy: None, steps: Remedy::default() }
    }

    /// Creates a warning, with the action that the operator should take.
    pub fn warning(item: &'static str, text: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self { state: State::Warning, ..Self::ok(item, text).with_remedy(remedy) }
    }

    /// Creates a finding for a problem that keeps events from being sent.
    pub fn error(item: &'static str, kind: Kind, text: impl Into<String>) -> Self {
        Self { state: State::Error(kind), ..Self::ok(item, text) }
    }

    /// Creates a finding from the error that occurred while the item was checked.
    pub fn of(item: &'static str, error: &Error) -> Self {
        Self::error(item, error.kind(), error.what()).with_remedy(error.steps().clone())
    }

    /// Converts a check's result into a finding: `Ok` into [`State::Ok`], and `Err` into [`State::Error`].
    pub(crate) fn from_result(item: &'static str, text: Result<impl Into<String>, Error>) -> Self {
        match text {
            Ok(text) => Self::ok(item, text),
            Err(error) => Self::of(item, &error),
        }
    }

    /// Sets the action that the operator should take.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<Remedy>) -> Self {
        let steps = remedy.into();
        Self { remedy: text_of(&steps), steps, ..self }
    }

    /// Turns the finding into a configuration error if `is_fatal` is true, which means that events cannot be sent.
    pub(crate) fn fatal_if(self, is_fatal: bool) -> Self {
        if is_fatal { Self { state: State::Error(Kind::Configuration), ..self } } else { self }
    }

    /// Returns whether the finding is an error, which keeps events from being sent.
    pub fn is_error(&self) -> bool {
        matches!(self.state, State::Error(_))
    }

    /// Returns the finding as an [`Error`] with which a command can fail, or `None` if the finding is not an error.
    pub(crate) fn to_error(&self) -> Option<Error> {
        let State::Error(kind) = self.state else { return None };
        Some(Error::new(kind, &self.text).with_remedy(self.steps.clone()))
    }

    pub(crate) fn log(&self) {
        let level = if self.is_error() { log::Level::Error } else { log::Level::Warn };
        log::log!(level, "{self}");
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        if let Some(remedy) = &self.remedy {
            write!(f, ": {remedy}")?;
        }
        Ok(())
    }
}
