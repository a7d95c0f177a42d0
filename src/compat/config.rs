//! Holds the constructors of [`Config`] and its parts, and converts these released structs to [`Settings`] and back.
//! Parsing and validation are in `config/read`.

use crate::config::read::{Builder, Input, ParsedSettings};
use crate::config::settings::{Given, GivenRoute, Origin, Problem, Problems, Settings, part};
use crate::config::{Broker, Claim, Config, Database, LogFormat, Metrics, Operator, Parts, Retry, TableName};
use crate::route::{RouteEntry, RouteTable};

/// Generates the conversions between a released struct and [`Settings`], from `field: setting` pairs. `of` copies the
/// fields out of the settings, and `over` copies them into the settings.
macro_rules! released {
    ($type:ident { $($field:ident: $setting:ident),* }) => {
        impl $type {
            fn of(settings: &Settings) -> Self {
                Self { $($field: settings.$setting.clone()),* }
            }

            pub(crate) fn over(&self, settings: Settings) -> Settings {
                Settings { $($setting: self.$field.clone()),*, ..settings }
            }
        }
    };
}

released!(Claim {
    batch_rows: batch_rows,
    batch_bytes: batch_bytes,
    min_age: min_age,
    max_age: max_age,
    max_failures: max_failures,
    payload_max: payload_max,
    on_dead: on_dead
});
released!(Broker {
    url: amqp_url,
    open_timeout: open_timeout,
    publish_timeout: publish_timeout,
    workers: workers,
    window: window,
    window_bytes: window_bytes
});
released!(Retry { max_failures: max_failures, backoff_base: backoff_base, backoff_max: backoff_max });
released!(Metrics { addr: metrics_addr, file: metrics_file });

fn read(given: &[Given], routes: &[GivenRoute]) -> ParsedSettings {
    Input::new(given, routes).read()
}

impl Config {
    /// Returns the default configuration with these two URLs, for an application that embeds the relay.
    ///
    /// # Errors
    /// A URL is invalid. The error does not quote the URL.
    pub fn new(database_url: &str, amqp_url: &str) -> Result<Self, Problems> {
        let given =
            |name: &str, value: &str| Given { name: name.into(), value: value.into(), origin: Origin::Code };
        let mut all = vec![given("database_url", database_url), given("amqp_url", amqp_url)];
        all.extend(crate::config::environment::demands());
        Self::from_given(&all, &[])
    }

    /// Parses every setting. Code overrides flags, flags override the environment, the environment overrides the file,
    /// and the file overrides the defaults. Only the value that takes effect is validated, but an unknown name is
    /// always reported.
    ///
    /// # Errors
    /// The error lists every invalid, missing or unknown setting.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Result<Self, Problems> {
        let settings = read(given, routes).all()?;
        if settings.routing.routes.iter().any(RouteEntry::has_envelope) {
            let why = "a route sets `headers` or `body`, for which the Config struct has no fields; pass the \
                route to Config::builder().toml()";
            return Err(Problems(vec![Problem::new("route", why)]));
        }
        if settings.routing.routes.iter().any(|route| route.declare.is_some()) {
            let why = "a route sets `declare`, for which the Config struct has no field; pass that route to \
                Config::builder().toml()";
            return Err(Problems(vec![Problem::new("route", why)]));
        }
        Ok(Self::of(settings))
    }

    /// Returns a builder that starts from this configuration, for setting the options that `Config` has no field for.
    pub fn builder(self) -> Builder {
        Builder::new(self.into())
    }

    fn of(settings: Settings) -> Self {
        let claim = Claim::of(&settings);
        let broker = Broker::of(&settings);
        let retry = Retry::of(&settings);
        let metrics = Metrics::of(&settings);
        let Settings { database, routing, interval, grace, listen, listen_url, retention, .. } = settings;
        Self {
            database,
            claim,
            broker,
            routing: routing.into(),
            retry,
            interval,
            grace,
            listen,
            listen_url,
            retention,
            metrics,
        }
    }
}

impl From<Config> for Settings {
    fn from(config: Config) -> Self {
        let Config { database, routing, interval, grace, listen, listen_url, retention, .. } = config;
        let mut claim = config.claim;
        let defaults = Self::defaults();

        // `Claim` holds copies of `max_failures` and `payload_max`. A copy is used only while the original has its
        // default value.
        if config.retry.max_failures != defaults.max_failures {
            claim.max_failures = config.retry.max_failures;
        }
        if routing.payload_max != defaults.payload_max {
            claim.payload_max = routing.payload_max;
        }

        let routing = RouteTable { payload_max: claim.payload_max, ..routing.into() };
        let settings = Self { database, routing, interval, grace, listen, listen_url, retention, ..defaults };
        let settings = config.metrics.over(settings);
        let settings = config.broker.over(settings);
        let settings = config.retry.over(settings);
        claim.over(settings)
    }
}

impl Database {
    /// Parses the settings like [`Config::from_given`], but validates only the database's settings.
    ///
    /// # Errors
    /// The error lists every invalid, missing or unknown setting.
    pub fn from_given(given: &[Given]) -> Result<Self, Problems> {
        Ok(read(given, &[]).only(part::DATABASE)?.database)
    }
}

impl TableName {
    /// Parses the settings like [`Config::from_given`], but validates only the table's name. Commands that only print
    /// SQL use this.
    #[doc(hidden)]
    pub fn from_given(given: &[Given]) -> Result<Self, Problems> {
        Ok(read(given, &[]).only(&["table"])?.database.table)
    }
}

impl Operator {
    /// Parses the settings like [`Config::from_given`], but ignores the settings that only a relay needs.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Result<Self, Problems> {
        let Config { database, claim, routing, retention, .. } =
            Config::of(Input::new(given, routes).for_operator()?);
        Ok(Self { database, claim, routing, retention })
    }
}

impl LogFormat {
    /// Returns the given log format, or the default if the given one is invalid. The other constructors report an
    /// invalid format.
    pub fn from_given(given: &[Given]) -> Self {
        read(given, &[]).settings.log_format
    }
}

impl Parts {
    /// Parses the settings like [`Config::from_given`], but leaves out the invalid parts instead of failing.
    pub fn from_given(given: &[Given], routes: &[GivenRoute]) -> Self {
        Self::of(&read(given, routes))
    }

    /// Adjusts the parts after a configuration file could not be read. That file may set routes and the table's name,
    /// so their defaults cannot be trusted.
    #[must_use]
    pub fn half_read(self, given: &[Given]) -> Self {
        Self { routing: None, is_table_known: Input::new(given, &[]).has("table"), ..self }
    }

    fn of(reading: &ParsedSettings) -> Self {
        let config = Config::of(reading.settings.clone());
        let claim =
            if reading.is_valid(part::CLAIM) { config.claim } else { Claim::of(&Settings::defaults()) };
        Self {
            database: reading.is_valid(part::DATABASE).then_some(config.database),
            claim: Some(claim),
            broker: reading.is_valid(part::BROKER).then_some(config.broker),
            routing: reading.is_valid(part::ROUTING).then_some(config.routing),
            interval: reading.is_valid(&["interval"]).then_some(config.interval),
            retention: config.retention,
            listen: (config.listen && reading.is_valid(part::LISTEN)).then_some(config.listen_url),
            is_table_known: true,
        }
    }
}

impl From<Config> for Parts {
    fn from(config: Config) -> Self {
        Self::of(&ParsedSettings::of(config.into()))
    }
}
