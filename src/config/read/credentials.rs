//! Attaches to each URL its name for errors, the file that it was read from, and its password command. This file
//! neither reads the file nor runs the command; `config/secret` does both before each login.

use std::time::Duration;

use crate::config::Secret;
use crate::config::Settings;
use crate::config::settings::given::{Given, Origin, effective};

/// Moves the password commands into the URLs that they belong to, and gives each URL its name, file and password
/// lifetime.
pub(super) fn attach(settings: &mut Settings, given: &[Given]) {
    let command = settings.database_password_command.take();
    let lifetime = settings.database_password_lifetime;
    attach_to_url(&mut settings.database.url, "database", command, lifetime, given);

    let command = settings.amqp_password_command.take();
    let lifetime = settings.amqp_password_lifetime;
    attach_to_url(&mut settings.amqp_url, "amqp", command, lifetime, given);

    if let Some(url) = &mut settings.listen_url {
        attach_to_url(url, "listen", settings.listen_password_command.take(), None, given);
    }
}

/// Attaches the name, file, password command and password lifetime to one URL. `prefix` begins the names of that URL's
/// settings, such as `amqp`.
fn attach_to_url(
    url: &mut Secret,
    prefix: &str,
    command: Option<Secret>,
    lifetime: Option<Duration>,
    given: &[Given],
) {
    let mut secret = url.clone();
    if let Some(value) = effective(given, &format!("{prefix}_url")) {
        secret = secret.named(&value.source(given));
        if let Some(path) = value.path(given) {
            secret = secret.with_file(path.into());
        }
    }
    let given_command = effective(given, &format!("{prefix}_password_command"));
    if let (Some(command), Some(value)) = (command, given_command) {
        secret = secret.with_named_command(command.expose().into(), value.source(given));
    }
    if let Some(lifetime) = lifetime {
        secret = secret.with_password_lifetime(lifetime);
    }
    *url = secret;
}

/// The name prefix of an extra [`Given`] that holds the path of the file from which another value was read. The path
/// cannot be stored in [`Origin`], because that type is released and cannot gain a field.
const PATH_OF: &str = "path of ";

impl Given {
    /// Returns an extra entry that records the file from which this URL was read. If you pass both entries, the file is
    /// read again before each login.
    #[doc(hidden)]
    #[must_use]
    pub fn read_from(&self, path: &str) -> Self {
        Self { name: format!("{PATH_OF}{}", self.name), value: path.into(), origin: self.origin.clone() }
    }

    /// Returns whether this entry was made by [`Given::read_from`], and so is not a setting.
    pub(super) fn is_path(&self) -> bool {
        matches!(self.origin, Origin::VariableFile | Origin::Credential) && self.name.starts_with(PATH_OF)
    }

    /// Returns the path of the file from which this value was read, if `given` records one.
    pub(crate) fn path<'a>(&self, given: &'a [Self]) -> Option<&'a str> {
        let is_own_path = |entry: &&Self| {
            entry.origin == self.origin && entry.name.strip_prefix(PATH_OF) == Some(&self.name)
        };
        given.iter().filter(|entry| entry.is_path()).rfind(is_own_path).map(|entry| entry.value.as_str())
    }

    /// Formats the value's origin with its file for a message, such as `AMQP_URL_FILE (/run/secrets/amqp)`.
    pub(super) fn source(&self, given: &[Self]) -> String {
        let label = self.origin.label(&self.name);
        match self.path(given) {
            Some(path) => format!("{label} ({})", path.escape_debug()),
            None => label,
        }
    }
}
