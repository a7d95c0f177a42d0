//! Attaches to each URL its name for errors, the file that it was read from, and its password command. This file
//! neither reads the file nor runs the command; `config/secret` does both before each login.

use std::time::Duration;

use crate::config::settings::given::{Given, effective};
use crate::config::{Secret, Settings};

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
        secret = secret.named(&value.source());
        if let Some(path) = &value.file {
            secret = secret.with_file(path.into());
        }
    }
    let given_command = effective(given, &format!("{prefix}_password_command"));
    if let (Some(command), Some(value)) = (command, given_command) {
        secret = secret.with_named_command(command.expose().into(), value.source());
    }
    if let Some(lifetime) = lifetime {
        secret = secret.with_password_lifetime(lifetime);
    }
    *url = secret;
}
