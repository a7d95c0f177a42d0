//! Tells each URL where it comes from: its name in errors, its file and its password command.

use std::time::Duration;

use crate::config::Secret;
use crate::config::Settings;
use crate::config::settings::given::{Given, Origin, effective};

pub(super) fn attach(settings: &mut Settings, given: &[Given]) {
    let database = (settings.database_password_command.take(), settings.database_password_lifetime);
    let amqp = (settings.amqp_password_command.take(), settings.amqp_password_lifetime);
    attach_to_url(&mut settings.database.url, "database", database, given);
    attach_to_url(&mut settings.amqp_url, "amqp", amqp, given);
    if let Some(url) = &mut settings.listen_url {
        attach_to_url(url, "listen", (settings.listen_password_command.take(), None), given);
    }
}

/// Completes the URL whose settings begin with `prefix`, such as `amqp`.
fn attach_to_url(
    url: &mut Secret,
    prefix: &str,
    password: (Option<Secret>, Option<Duration>),
    given: &[Given],
) {
    let (command, lifetime) = password;
    let mut secret = url.clone();
    if let Some(value) = effective(given, &format!("{prefix}_url")) {
        secret = secret.named(&value.source(given));
        if let Some(path) = value.path(given) {
            secret = secret.with_file(path.into());
        }
    }
    if let Some((command, value)) = command.zip(effective(given, &format!("{prefix}_password_command"))) {
        secret = secret.with_named_command(command.expose().into(), value.source(given));
    }
    if let Some(lifetime) = lifetime {
        secret = secret.with_password_lifetime(lifetime);
    }
    *url = secret;
}

/// Begins the name of an entry that holds the path of another entry's file. [`Origin`] is released and cannot hold it.
const PATH_OF: &str = "path of ";

impl Given {
    /// An entry that says which file this URL was read from. Pass both, and each session reads the file again.
    #[doc(hidden)]
    #[must_use]
    pub fn read_from(&self, path: &str) -> Self {
        Self { name: format!("{PATH_OF}{}", self.name), value: path.into(), origin: self.origin.clone() }
    }

    pub(super) fn is_path(&self) -> bool {
        matches!(self.origin, Origin::VariableFile | Origin::Credential) && self.name.starts_with(PATH_OF)
    }

    fn path<'a>(&self, given: &'a [Self]) -> Option<&'a str> {
        let is_own_path =
            |it: &&Self| it.origin == self.origin && it.name.strip_prefix(PATH_OF) == Some(&self.name);
        given.iter().filter(|it| it.is_path()).rfind(is_own_path).map(|it| it.value.as_str())
    }

    /// Where it comes from, such as `AMQP_URL_FILE (/run/secrets/amqp)`.
    pub(super) fn source(&self, given: &[Self]) -> String {
        let place = self.origin.place(&self.name);
        match self.path(given) {
            Some(path) => format!("{place} ({})", path.escape_debug()),
            None => place,
        }
    }
}
