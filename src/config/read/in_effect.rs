//! The settings in effect as text, each with its origin. Secrets are left out.

use super::Input;
use crate::config::Database;
use crate::config::settings::given::{Given, GivenRoute, effective, is_fallback};
use crate::config::settings::{ROUTE_KEYS, SETTINGS};
use crate::config::settings::{Source, part};
use crate::config::url::{broker, database, may_be_secret};

const HIDDEN: &str = "(hidden)";

/// One setting, `PG*` variable or key of a route.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct InEffect {
    /// Its name.
    pub name: String,
    /// `None` if it is required and missing. Of a URL, only the servers.
    pub value: Option<String>,
    /// Where it was given; `None` for a default.
    pub origin: Option<String>,
}

impl InEffect {
    /// Every setting, then the `PG*` variables that are set.
    pub fn settings(given: &[Given]) -> Vec<Self> {
        Self::of(&Input::new(given, &[]))
    }

    pub(crate) fn of(input: &Input) -> Vec<Self> {
        let (given, reading) = (&input.given, input.read());
        let (read, listens) = (&reading.settings, reading.settings.listen);
        let database = reading.is_valid(part::DATABASE).then(|| read.database.clone());
        let listener = database.clone().zip(read.listen_url.clone()).map(|(it, url)| Database { url, ..it });
        let broker = reading.is_valid(part::BROKER).then(|| broker::describe(read.amqp_url.expose()));
        let settings = SETTINGS.iter().map(|setting| {
            let winner = effective(given, setting.name);
            let mut row = Self::new(setting.name, winner, setting.default, setting.secret, given);
            match setting.name {
                "database_url" => row.value = database.as_ref().map(database::describe).or(row.value),
                "listen_url" => row.value = listener.as_ref().map(database::describe).or(row.value),
                "amqp_url" => row.value = broker.clone().or(row.value),
                _ => {}
            }
            // Defaults that follow from something else.
            match (setting.name, winner) {
                ("min_age", None) if read.min_age.is_zero() => {
                    (row.value, row.origin) =
                        (Some("0s".into()), Some(if listens { "listen" } else { "source" }.into()))
                }
                ("database_url", None) if database.is_some() => row.origin = Some("PGHOST".into()),
                _ => {}
            }
            row
        });
        // The binary always fills in PGPASSFILE.
        let variables =
            given.iter().filter(|it| is_fallback(it) && !it.value.is_empty() && it.name != "PGPASSFILE");
        let is_secret = |it: &Given| ["PGPASSWORD", "PGOPTIONS"].contains(&it.name.as_str());
        settings
            .chain(variables.map(|it| Self::new(&it.name, Some(it), None, is_secret(it), given)))
            .collect()
    }

    /// Every key of a route.
    pub fn route(route: &GivenRoute) -> Vec<Self> {
        let entry = |name| route.entries.iter().rfind(|it| it.name == name);
        let rows = ROUTE_KEYS.iter().map(|key| {
            let row = Self::new(key.name, entry(key.name), key.default, false, &[]);
            // Headers and bodies often name a URL, which alone is no reason to hide them.
            let is_plain = |text: &String| key.is_json() && !may_be_secret(&text.replace("://", "/"));
            Self { value: entry(key.name).map(|it| it.value.clone()).filter(is_plain).or(row.value), ..row }
        });
        rows.collect()
    }

    /// The keys that a source has.
    pub(crate) fn source(source: &Source) -> Vec<Self> {
        let is_unknown = |it: &Given| Source::keys().all(|key| key != it.name);
        source.entries.iter().map(|it| Self::new(&it.name, Some(it), None, is_unknown(it), &[])).collect()
    }

    fn new(
        name: &str,
        winner: Option<&Given>,
        default: Option<&str>,
        is_secret: bool,
        given: &[Given],
    ) -> Self {
        let value = winner.map(|it| match it.value.as_str() {
            text @ ("" | "none") => text,
            // An address under the wrong name may hold a password.
            text if is_secret || may_be_secret(text) => HIDDEN,
            text => text,
        });
        Self {
            name: name.into(),
            value: value.or(default).map(Into::into),
            origin: winner.map(|it| it.source(given)),
        }
    }
}
