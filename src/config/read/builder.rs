//! The builder with which a Rust application makes its settings. Each typed setter writes its value as the
//! configuration file would have it, so that all values go through the same validation.

use std::time::Duration;

use humantime::format_duration;

use super::Input;
use crate::config::settings::form::with_unit;
use crate::config::settings::{Given, NewQueue, NewRoute, Origin, Problems, Settings, Source};
use crate::config::{OnDead, environment};

/// Builds [`Settings`]. Get one from [`Settings::builder`].
///
/// Routes, queues, sources and the common options have typed setters. [`set`](Self::set) takes any other option by its
/// name, and [`toml`](Self::toml) takes the binary's configuration file. [`SETTINGS`](crate::config::SETTINGS) lists
/// all options with their limits.
///
/// ```
/// use std::time::Duration;
/// use outboxd::Settings;
/// use outboxd::config::NewRoute;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let settings = Settings::builder("postgres://shop@localhost/shop", "amqp://shop@localhost")
///     .min_age(Duration::ZERO)
///     .set("amqp_password_command", "cat /run/secrets/amqp") // runs before each login
///     .route(NewRoute::new("order.*", "orders"))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Builder {
    input: Input,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}

impl Settings {
    /// Returns a builder with these two URLs and the default of every other option. [`Builder::build`] validates the
    /// URLs. They override any URLs in the text of [`Builder::toml`].
    pub fn builder(database_url: &str, amqp_url: &str) -> Builder {
        Builder { input: Input::default() }.set("database_url", database_url).set("amqp_url", amqp_url)
    }
}

impl Builder {
    /// Sets the age at which a new event is due for the relay. The default of 30 s leaves time for a first stage.
    /// Without one, set it to zero.
    pub fn min_age(self, min_age: Duration) -> Self {
        self.set("min_age", format_duration(min_age))
    }

    /// Sets the time between two polls of the table. The default is 30 s.
    pub fn interval(self, interval: Duration) -> Self {
        self.set("interval", format_duration(interval))
    }

    /// Makes commits wake the relay, also those of other processes. `min_age` then defaults to zero. The table needs
    /// the trigger of `outboxd init --notify`. This is off by default. A loop that calls `tick` needs a
    /// [`WakeUp`](crate::relay::WakeUp) too.
    pub fn listen(self, listen: bool) -> Self {
        self.set("listen", listen)
    }

    /// Names the outbox table, as `[schema.]table`. The default is `event_outbox`. Append to any other table with a
    /// [`Writer`](crate::Writer).
    pub fn table(self, table: &str) -> Self {
        self.set("table", table)
    }

    /// Sets the exchange for events that match no route. The default is the default exchange, which delivers a message
    /// to the queue that its routing key names.
    pub fn exchange(self, exchange: &str) -> Self {
        self.set("exchange", exchange)
    }

    /// Sets the routing key for events that match no route. The default is `{event_type}`.
    pub fn routing_key(self, routing_key: &str) -> Self {
        self.set("routing_key", routing_key)
    }

    /// Sets how long the relay waits for a confirm. The default is 15 s.
    pub fn publish_timeout(self, publish_timeout: Duration) -> Self {
        self.set("publish_timeout", format_duration(publish_timeout))
    }

    /// Sets the number of failed attempts after which an event is DEAD. The default is 3.
    pub fn max_failures(self, max_failures: u32) -> Self {
        self.set("max_failures", max_failures)
    }

    /// Sets the back-off after the first failure, which doubles with each further one. An event waits between half and
    /// all of its back-off. The default is 30 s.
    pub fn backoff_base(self, backoff_base: Duration) -> Self {
        self.set("backoff_base", format_duration(backoff_base))
    }

    /// Sets the limit at which the back-off stops doubling. The default is 10 minutes.
    pub fn backoff_max(self, backoff_max: Duration) -> Self {
        self.set("backoff_max", format_duration(backoff_max))
    }

    /// Says whether a DEAD event blocks the later events of its ordering key. By default it does.
    pub fn on_dead(self, on_dead: OnDead) -> Self {
        let word = match on_dead {
            OnDead::Block => "block",
            OnDead::Skip => "skip",
        };
        self.set("on_dead", word)
    }

    /// Sets the age at which a WAITING event expires unsent. By default there is no such age.
    pub fn max_age(self, max_age: Duration) -> Self {
        self.set("max_age", format_duration(max_age))
    }

    /// Sets the age at which PUBLISHED, EXPIRED and SKIPPED events are deleted. By default they are kept. Only
    /// [`Relay::run`](crate::Relay::run) and [`Relay::spawn`](crate::Relay::spawn) delete old events; `tick` and
    /// `drain` do not. With zero, an event is deleted as soon as it is confirmed, however the relay runs. An EXPIRED
    /// event is kept for a day at least.
    pub fn retention(self, retention: Duration) -> Self {
        self.set("retention", with_unit(&format_duration(retention).to_string(), "m", "min"))
    }

    /// Sets the time that a relay may take to stop. The default is 10 s.
    pub fn grace(self, grace: Duration) -> Self {
        self.set("grace", format_duration(grace))
    }

    /// Sets any of the [`SETTINGS`](crate::config::SETTINGS), with the value written as in the configuration file, but
    /// without quotes. A value from here or from a typed setter overrides one from [`Builder::toml`].
    pub fn set(mut self, name: &str, value: impl ToString) -> Self {
        self.input.given.push(Given::new(name, value.to_string(), Origin::Code));
        self
    }

    /// Adds a route after those of earlier calls, including [`Builder::toml`]. An event takes the first route that
    /// matches its type.
    pub fn route(mut self, route: NewRoute) -> Self {
        let index = self.input.routes.len() + 1;
        self.input.routes.push(route.into_given(index));
        self
    }

    /// Adds a consumer's queue, which [`declare_with`](crate::declare_with) creates, and by which an audit knows the
    /// events to expect.
    pub fn queue(mut self, queue: NewQueue) -> Self {
        self.input.queues.push(queue);
        self
    }

    /// Adds a table whose pending rows are moved into the outbox. `min_age` then becomes 0, unless you set it.
    pub fn source(mut self, source: Source) -> Self {
        self.input.sources.push(source);
        self
    }

    /// Adds the text of a configuration file. Its routes are appended to the existing routes.
    ///
    /// # Errors
    /// The text is not valid TOML, or has the wrong structure. Its names and values are validated later, by
    /// [`Builder::build`].
    pub fn toml(mut self, text: &str) -> Result<Self, Problems> {
        self.input.add_toml(text, "the TOML text")?;
        Ok(self)
    }

    /// Validates the values that were given to this builder, and returns the settings. This asks no server, so a
    /// missing exchange, queue or binding shows only when an event is sent.
    ///
    /// Where the database's URL is silent, this reads libpq's demands for TLS, such as `PGSSLMODE=verify-full` and
    /// `~/.postgresql/root.crt`. They can only make a session safer: `PGSSLMODE=disable` and `PGHOST` have no effect.
    ///
    /// # Errors
    /// The error lists the invalid values, up to 50, and a demand of libpq that outboxd cannot meet.
    pub fn build(mut self) -> Result<Settings, Problems> {
        self.input.given.extend(environment::demands());
        self.input.for_relay()
    }
}

#[cfg(test)]
mod tests;
