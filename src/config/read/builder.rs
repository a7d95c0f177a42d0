//! The builder with which a Rust application sets the options that `Config` has no field for.

use super::Input;
use crate::config::settings::{Given, Origin, Problems, Settings, Source};

/// Builds [`Settings`] from a [`Config`](crate::config::Config) and further options.
///
/// ```
/// use outboxd::config::Config;
/// use outboxd::relay::Relay;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::new("postgres://shop@localhost/shop", "amqp://shop@localhost")?;
/// let settings = config.builder().set("interval", "1s").set("min_age", "0s").build()?;
/// let relay = Relay::with(settings);
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Builder {
    base: Settings,
    input: Input,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("base", &self.base).finish_non_exhaustive()
    }
}

impl Builder {
    pub(crate) fn new(base: Settings) -> Self {
        Self { base, input: Input::default() }
    }

    /// Sets any of the [`SETTINGS`](crate::config::SETTINGS), with the value written as in the configuration file. A
    /// value set here overrides one from [`Builder::toml`].
    pub fn set(mut self, name: &str, value: impl ToString) -> Self {
        self.input.given.push(Given { name: name.into(), value: value.to_string(), origin: Origin::Code });
        self
    }

    /// Adds a table whose pending rows are moved into the outbox. `min_age` then becomes 0, unless it is set through
    /// this builder or differs from its default in the `Config`.
    pub fn source(mut self, source: Source) -> Self {
        self.input.sources.push(source);
        self
    }

    /// Adds the text of a configuration file. Its routes are appended to the existing routes.
    ///
    /// # Errors
    /// The text is not valid TOML. The values in the text are validated later, by [`Builder::build`].
    pub fn toml(mut self, text: &str) -> Result<Self, Problems> {
        self.input.add_toml(text, "the TOML text").map(|()| self)
    }

    /// Validates the values that were given to this builder, and returns the settings.
    ///
    /// # Errors
    /// The error lists every invalid value.
    pub fn build(self) -> Result<Settings, Problems> {
        self.input.read_over(self.base).all()
    }
}
