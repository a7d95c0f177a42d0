//! Defines the description of one setting, derives its flag and variable names, and holds the macro that expands the
//! rows of `table.rs`.

use super::form::{DATABASE_URL, Parse, SWITCH};
use super::lists::LIST;

/// The description of one setting: its name, its default and its help text.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Setting {
    /// The setting's key in the configuration file. The flag and the environment variable are derived from this name.
    pub name: &'static str,
    /// The value that applies if none is given. A setting without a default is required by the commands that use it.
    pub default: Option<&'static str>,
    /// A description of the accepted values, which completes the error text "expected ...".
    pub form: &'static str,
    /// The help text that `--help` and the manual show for the setting.
    pub meaning: &'static str,
    /// The word that stands for the value in `--help`, such as `TIME`.
    pub placeholder: &'static str,
    /// Whether the value may hold a password, and so must never be printed.
    pub secret: bool,
    /// The heading under which `--help` lists the setting.
    pub group: Group,
}

/// A group of related settings. Each group is one heading in `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// The settings for connecting to the database and the broker.
    Servers,
    /// The settings for polling, for the age at which events are due, and for shutdown.
    #[doc(alias = "Polling")]
    Pace,
    /// The limits on the size and the idle time of one claim.
    Claim,
    /// The settings for publishing messages to the broker.
    Publish,
    /// The settings for retries, DEAD events and retention.
    Failures,
    /// The settings of the log. Every command has their flags.
    Log,
    /// The settings for metrics, health checks and alerts.
    #[doc(alias = "Monitoring")]
    Watching,
}

impl Group {
    /// Returns the group's heading in `--help`.
    pub fn title(self) -> &'static str {
        match self {
            Self::Servers => "Servers",
            Self::Pace => "Polling",
            Self::Claim => "Claim",
            Self::Publish => "Publish",
            Self::Failures => "Failures",
            Self::Log => "Log",
            Self::Watching => "Monitoring",
        }
    }
}

impl Setting {
    /// Returns the setting's flag, such as `--batch-rows`.
    pub fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }

    /// Returns whether the flag may be given without a value, which then means `on`.
    pub fn is_switch(&self) -> bool {
        self.form == SWITCH.expected
    }

    /// Returns whether the setting holds a list of names.
    pub(crate) fn is_list(&self) -> bool {
        self.placeholder == LIST
    }

    /// Returns whether the setting is a server's URL. A URL may also be read from a file of its own.
    pub(crate) fn is_url(&self) -> bool {
        self.placeholder == DATABASE_URL.placeholder
    }

    /// Returns the URL setting that a password setting belongs to, such as `amqp_url` for `amqp_password_command`.
    /// Returns `None` for other settings.
    pub(crate) fn password_for(&self) -> Option<&'static Self> {
        let (prefix, _) = self.name.split_once("_password_")?;
        Self::named(&format!("{prefix}_url"))
    }

    /// Returns the variable that names a file holding this URL, such as `DATABASE_URL_FILE`.
    pub fn file_variable(&self) -> String {
        format!("{}_FILE", self.variable())
    }

    /// Returns the setting's environment variable, such as `OUTBOXD_BATCH_ROWS`. The variables for the database's and
    /// the broker's URL and password command have no `OUTBOXD_` prefix.
    pub fn variable(&self) -> String {
        match self.name {
            "database_url" | "amqp_url" | "database_password_command" | "amqp_password_command" => {
                self.name.to_uppercase()
            }
            name => format!("OUTBOXD_{}", name.to_uppercase()),
        }
    }
}

/// The description of one key of a `[[route]]` in the configuration file. Routes have neither flags nor variables.
#[derive(Debug, Clone, Copy)]
pub struct RouteKey {
    /// The key's name in the configuration file.
    pub name: &'static str,
    /// The value that applies if none is given. A key without a default is required.
    pub default: Option<&'static str>,
    /// A description of the accepted values, which completes the error text "expected ...".
    pub form: &'static str,
}

/// A provider of setting values: either the defaults, or the values that the user gave.
pub(crate) trait Lookup {
    /// Returns the parsed value of the named setting, or `None` if the provider has no valid value for it.
    fn setting<T>(&mut self, name: &'static str, parse: Parse<T>) -> Option<T>;
}

pub(super) struct Defaults;

impl Lookup for Defaults {
    fn setting<T>(&mut self, name: &'static str, parse: Parse<T>) -> Option<T> {
        parse(Setting::named(name)?.default?, &[]).ok()
    }
}

/// Expands the rows of `table.rs` into the struct `Settings`, the constant `SETTINGS` with its documentation, and the
/// function `read_rows`.
macro_rules! settings {
    (@default) => { None };
    (@default $default:literal) => { Some($default) };
    (@limits (none or $min:literal to $max:literal, like $like:literal)) => {
        concat!("none, or ", $min, " to ", $max)
    };
    (@limits ($min:literal to $max:literal, like $like:literal)) => { concat!($min, " to ", $max) };
    (@limits (none or $min:literal to $max:literal)) => { concat!("none, or ", $min, " to ", $max) };
    (@limits ($type:ty, $min:literal to $max:literal)) => { concat!($min, " to ", $max) };
    ([$($other:ident: $other_type:ty = $blank:expr,)*] $($group:ident {
        $($name:ident $(: $type:ty)? $(= $default:literal)?, $meaning:literal,
            $form:ident $(! $limits:tt)? $(=> $($path:ident).+)?;)+
    })+) => {
        /// The complete configuration of a relay, and of every other part of the library. Create it with
        /// [`Settings::builder`]. It has no public fields, so that new settings can be added without breaking
        /// applications.
        #[derive(Debug, Clone)]
        pub struct Settings {
            $(pub(crate) $other: $other_type,)*
            $($($(pub(crate) $name: $type,)?)+)+
        }

        /// Describes every setting of outboxd, in the order of `outboxd run --help`.
        ///
        /// A setting's name is its key in the configuration file, and the name that
        /// [`Builder::set`](crate::config::Builder::set) takes. The table gives the limits of durations, sizes and
        /// counts; [`Setting::form`] describes the accepted values of every setting. `docs/reference.md` explains the
        /// settings.
        ///
        /// | name | default | limits | meaning |
        /// |---|---|---|---|
        $($(#[doc = concat!(
            " | `", stringify!($name), "` | ", $("`", stringify!($default), "`",)?
            " | ", $(settings!(@limits $limits),)? " | ", $meaning, " |",
        )])+)+
        pub const SETTINGS: &[Setting] = &[$($(Setting {
            name: stringify!($name),
            default: settings!(@default $($default)?),
            form: $form $(! $limits)?.expected,
            meaning: $meaning,
            placeholder: $form $(! $limits)?.placeholder,
            secret: $form $(! $limits)?.secret,
            group: Group::$group,
        },)+)+];

        impl Settings {
            /// Returns the default of every setting. The two required URLs are empty.
            pub(crate) fn defaults() -> Self {
                let mut settings = Self { $($other: $blank,)* $($($($name: <$type>::default(),)?)+)+ };
                read_rows(&mut Defaults, &mut settings);
                settings
            }
        }

        /// Stores each value that `reader` provides in `settings`, and leaves the other settings unchanged.
        pub(crate) fn read_rows(reader: &mut impl Lookup, settings: &mut Settings) {
            $($(if let Some(value) = reader.setting(stringify!($name), $form $(! $limits)?.parse) {
                $(settings.$name = <$type>::clone(&value);)?
                $(settings.$($path).+ = value;)?
            })+)+
        }
    };
}
pub(crate) use settings;
