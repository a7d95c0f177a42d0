//! Finds the certificates and keys that root can read, but a packaged systemd unit cannot. `sudo outboxd check` runs
//! outside the unit's sandbox, so its own connections do not reveal such files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::installed::{ETC, STORE, Service, UNIT_FILE_MAX};
use crate::config::url::broker::BrokerAddress;
use crate::config::url::database::DatabaseAddress;
use crate::config::url::database::tls::{RootCertificates, TlsMode};
use crate::config::{Settings, read_text};
use crate::error::finding::Finding;

/// The folders in which systemd looks for units and their drop-in files.
const UNIT_FOLDERS: [&str; 3] = ["/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system"];

/// The units' settings `ProtectHome` and `PrivateTmp` hide these folders.
const HIDDEN_FOLDERS: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Systemd keeps the units' credentials in this folder, and lets each unit's user read its own.
const CREDENTIALS: &str = "/run/credentials";

/// With one of these settings in a drop-in file, only systemd knows which files the unit can read.
const OWN_USER: [&str; 2] = ["User=", "ProtectHome="];

/// With one of these, the unit may be in the group of any file, unless that is root's group.
const OWN_GROUP: [&str; 2] = ["Group=", "SupplementaryGroups="];

/// The bits of a mode that let the group and all other users read a file, and enter a folder.
const READ: Permission = Permission { group: 0o040, others: 0o004 };
const ENTER: Permission = Permission { group: 0o010, others: 0o001 };

struct Permission {
    group: u32,
    others: u32,
}

/// Returns a warning for each file in the URLs that `service` cannot read. `installed` lists the service's files from which
/// the settings came.
pub(super) fn unreadable_files(
    service: &Service,
    installed: &[PathBuf],
    settings: &Settings,
) -> Vec<Finding> {
    let units = Unit::all(service);
    if !units.iter().any(Unit::is_installed) || runs_from_cron(service, installed) {
        return Vec::new();
    }
    let enabled = Vec::from_iter(units.iter().filter(|unit| unit.is_enabled()));
    // Before a unit is enabled, it is not known which of the two will run. A drop-in file of either then counts.
    let has_drop_in = |settings: &[&str]| match enabled.as_slice() {
        [] => units.iter().any(|unit| unit.has_drop_in(settings)),
        enabled => enabled.iter().all(|unit| unit.has_drop_in(settings)),
    };
    if has_drop_in(&OWN_USER) {
        return Vec::new();
    }
    let has_own_group = has_drop_in(&[OWN_GROUP, OWN_USER].concat());
    let lacking = enabled.iter().find(|unit| !unit.has_drop_in(&[OWN_GROUP, OWN_USER].concat()));
    let unit = lacking.or(enabled.first()).map_or("the unit", |unit| &unit.name);
    let warning = |(parameter, path): (&str, String)| {
        let text = format!(
            "the systemd service cannot read {path} ({parameter}), because {}",
            obstacle(&path, has_own_group)?
        );
        let remedy = if matches!(parameter, "sslkey" | "keyfile") {
            format!(
                "move the key to /etc/ssl, give it the mode 0640 and a group of its own, and add that group to {unit} \
                 with SupplementaryGroups=; see docs/deploy.md"
            )
        } else {
            "move the certificate to /etc/ssl, and give it the mode 0644".into()
        };
        Some(Finding::warning("sandbox", text, remedy))
    };
    tls_files(settings).into_iter().filter_map(warning).collect()
}

/// The cron recipe gives the configuration to the group of cron's user, and keeps no URL in the credential store.
fn runs_from_cron(service: &Service, installed: &[PathBuf]) -> bool {
    let etc = Path::new(ETC);
    let has_root_group = fs::metadata(service.file(etc)).is_ok_and(|file| file.gid() == 0);
    !has_root_group && !installed.iter().any(|path| path.starts_with(etc.join(STORE)))
}

/// One of the two units that can run a service's relay.
struct Unit {
    name: String,
    /// The name of the unit's file. For an instance, that is the template, whose drop-in files apply too.
    file: String,
    /// The unit that `systemctl enable` gets: this one, or its timer.
    enabled_by: String,
}

impl Unit {
    fn all(service: &Service) -> [Self; 2] {
        let (at, instance) = match service {
            Service::Main => ("", ""),
            Service::Instance(name) => ("@", name.as_str()),
        };
        [("outboxd", "service"), ("outboxd-once", "timer")].map(|(program, kind)| Self {
            name: format!("{program}{at}{instance}.service"),
            file: format!("{program}{at}.service"),
            enabled_by: format!("outboxd{at}{instance}.{kind}"),
        })
    }

    /// Returns each path at which the unit's file may be.
    fn paths(&self) -> impl Iterator<Item = String> {
        UNIT_FOLDERS.iter().flat_map(|folder| [&self.name, &self.file].map(|name| format!("{folder}/{name}")))
    }

    fn is_installed(&self) -> bool {
        self.paths().any(|path| Path::new(&path).exists())
    }

    /// `systemctl enable` links a unit into a folder such as `timers.target.wants`.
    fn is_enabled(&self) -> bool {
        let mut folders = UNIT_FOLDERS.iter().flat_map(|folder| entries(folder, "wants"));
        folders.any(|folder| folder.join(&self.enabled_by).is_symlink())
    }

    /// Returns whether a drop-in file of this unit has one of these settings.
    fn has_drop_in(&self, settings: &[&str]) -> bool {
        let files = self.paths().flat_map(|path| entries(&format!("{path}.d"), "conf"));
        let mut texts = files.filter_map(|file| read_text(&file, UNIT_FILE_MAX).ok());
        texts.any(|text| text.lines().any(|line| settings.iter().any(|setting| line.starts_with(setting))))
    }
}

/// Returns the folder's entries with this extension. Like systemd, it leaves out those whose names begin with a dot.
fn entries(folder: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    visible
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|it| it == extension))
        .collect()
}

/// Returns each file that a connection reads, with the name of its URL parameter.
fn tls_files(settings: &Settings) -> Vec<(&'static str, String)> {
    let mut files = Vec::new();
    let database = DatabaseAddress::of(&settings.database).ok().map(|address| address.tls);
    if let Some(tls) = database.filter(|tls| tls.mode != TlsMode::Disable) {
        if let RootCertificates::File(path) = tls.root {
            files.push(("sslrootcert", path));
        }
        if let Some((certificate, key)) = tls.identity {
            files.extend([("sslcert", certificate), ("sslkey", key)]);
        }
    }
    if let Some(tls) = BrokerAddress::parse(settings.amqp_url.expose()).ok().and_then(|address| address.tls) {
        let named = [("cacertfile", tls.ca), ("certfile", tls.certificate), ("keyfile", tls.key)];
        files.extend(named.into_iter().filter_map(|(parameter, path)| Some((parameter, path?))));
    }
    files
}

/// Returns the reason why the unit's user, who owns no file, cannot read `path`. A missing file has no
/// such reason, because the attempt to connect reports it.
fn obstacle(path: &str, has_own_group: bool) -> Option<String> {
    let path = Path::new(path);
    let target = path.canonicalize().ok()?;
    if target.starts_with(CREDENTIALS) {
        return None;
    }
    if path.is_relative() {
        return Some("the path is relative".into());
    }
    let lacks = |path: &Path, permission: Permission| {
        fs::metadata(path).is_ok_and(|file| {
            let by_group = has_own_group && file.gid() != 0 && file.mode() & permission.group != 0;
            !by_group && file.mode() & permission.others == 0
        })
    };
    // If the path has a link, the user must be able to reach both the link and its target.
    for folder in path.ancestors().skip(1).chain(target.ancestors().skip(1)) {
        if HIDDEN_FOLDERS.iter().any(|hidden| folder == Path::new(hidden)) {
            return Some(format!("its sandbox hides {}", folder.display()));
        }
        if lacks(folder, ENTER) {
            return Some(format!("its user may not enter {}", folder.display()));
        }
    }
    lacks(&target, READ).then(|| "its user has no permission for that file".into())
}
