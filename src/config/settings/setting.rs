//! What a row of the table says about its setting, and the names that follow from it.

use super::form::{DATABASE_URL, Parse, SWITCH};

/// One setting, as its user knows it.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Its key in the configuration file; the flag and the environment variable derive from it.
    pub name: &'static str,
    /// Its value when none is given; without one, the commands that use it require it.
    pub default: Option<&'static str>,
    /// What a value looks like, as the end of "expected ...".
    pub form: &'static str,
    /// What it is for, for `--help` and the manual.
    pub meaning: &'static str,
    /// What stands for its value in `--help`.
    pub placeholder: &'static str,
    /// Whether its value may hold a password and must never be printed.
    pub secret: bool,
    /// What it belongs to.
    pub group: Group,
}

/// What a setting belongs to; the groups are the headings of `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// Where the two servers are.
    Servers,
    /// When the relay works, and when it ends.
    #[doc(alias = "Polling")]
    Pace,
    /// What one claim takes.
    Claim,
    /// How messages leave.
    Publish,
    /// What a refusal leads to.
    Failures,
    /// The log; every command has these flags.
    Log,
    /// Metrics and health.
    #[doc(alias = "Monitoring")]
    Watching,
}

impl Group {
    /// The heading in `--help`.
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
    /// The flag: `--batch-rows`.
    pub fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }

    /// Whether its flag alone means `on`.
    pub fn is_switch(&self) -> bool {
        self.form == SWITCH.expected
    }

    /// Whether it is a server's URL, which may also come from a file of its own.
    #[doc(hidden)]
    pub fn is_url(&self) -> bool {
        self.placeholder == DATABASE_URL.placeholder
    }

    /// For a setting about a password, the URL that the password is for.
    #[doc(hidden)]
    pub fn password_for(&self) -> Option<&'static Self> {
        Self::named(&format!("{}_url", self.name.split_once("_password_")?.0))
    }

    /// The variable that names a file with the value of a URL: `DATABASE_URL_FILE`.
    pub fn file_variable(&self) -> String {
        format!("{}_FILE", self.variable())
    }

    /// The environment variable: `OUTBOXD_BATCH_ROWS`. The two URLs and their password commands have no prefix.
    pub fn variable(&self) -> String {
        match self.name {
            "database_url" | "amqp_url" | "database_password_command" | "amqp_password_command" => {
                self.name.to_uppercase()
            }
            name => format!("OUTBOXD_{}", name.to_uppercase()),
        }
    }
}

/// One key of a `[[route]]` in the configuration file. Routes have neither flags nor variables.
#[derive(Debug, Clone, Copy)]
pub struct RouteKey {
    /// The key.
    pub name: &'static str,
    /// Its value when none is given; without one it must be given.
    pub default: Option<&'static str>,
    /// What a value looks like, as the end of "expected ...".
    pub form: &'static str,
}

/// Has values for some settings.
pub(crate) trait Lookup {
    /// None if it has no valid one.
    fn setting<T>(&mut self, name: &'static str, parse: Parse<T>) -> Option<T>;
}

pub(super) struct Defaults;

impl Lookup for Defaults {
    fn setting<T>(&mut self, name: &'static str, parse: Parse<T>) -> Option<T> {
        parse(Setting::named(name)?.default?, &[]).ok()
    }
}

/// Turns the rows of `table.rs` into `Settings`, `SETTINGS` with its documentation, and the code that reads them.
macro_rules! settings {
    (@default) => { None };
    (@default $default:literal) => { Some($default) };
    (@limits (none or $min:literal to $max:literal, like $like:literal)) => { concat!("none, or ", $min, " to ", $max) };
    (@limits ($min:literal to $max:literal, like $like:literal)) => { concat!($min, " to ", $max) };
    (@limits ($type:ty, $min:literal to $max:literal)) => { concat!($min, " to ", $max) };
    ([$($other:ident: $other_type:ty = $blank:expr,)*] $($group:ident {
        $($name:ident $(: $type:ty)? $(= $default:literal)?, $meaning:literal,
            $form:ident $(! $limits:tt)? $(=> $($place:ident).+)?;)+
    })+) => {
        /// Everything that a relay is configured with. It has no public fields, so it can grow. A host makes it with
        /// [`Config::builder`](crate::config::Config::builder).
        #[derive(Debug, Clone)]
        pub struct Settings {
            $(pub(crate) $other: $other_type,)*
            $($($(pub(crate) $name: $type,)?)+)+
        }

        /// Describes every setting of outboxd, in the order of `outboxd run --help`.
        ///
        /// A setting's name is its key in the configuration file, and the name that
        /// [`Builder::set`](crate::config::Builder::set) takes. The table gives the limits of durations, sizes and counts;
        /// [`Setting::form`] describes the accepted values of every setting. `docs/configuration.md` explains the settings.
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
            /// Without URLs.
            pub(crate) fn defaults() -> Self {
                let mut settings = Self { $($other: $blank,)* $($($($name: <$type>::default(),)?)+)+ };
                read_rows(&mut Defaults, &mut settings);
                settings
            }
        }

        /// Puts each value that the reader has into its places.
        pub(crate) fn read_rows(reader: &mut impl Lookup, settings: &mut Settings) {
            $($(if let Some(value) = reader.setting(stringify!($name), $form $(! $limits)?.parse) {
                $(settings.$name = <$type>::clone(&value);)?
                $(settings.$($place).+ = value;)?
            })+)+
        }
    };
}
pub(crate) use settings;
