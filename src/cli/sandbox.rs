//! Finds the certificates and keys that root can read, but a packaged systemd unit cannot. `sudo outboxd check` runs
//! outside the unit's sandbox, so its own connections do not reveal such files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::installed::{STORE, Service, UNIT_FILE_MAX};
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
    let units = unit_files(service);
    let is_installed = units.iter().any(|unit| Path::new(unit).exists());
    if !is_installed || runs_from_cron(service, installed) || has_drop_in(&units, &OWN_USER) {
        return Vec::new();
    }
    let has_own_group = has_drop_in(&units, &OWN_GROUP);
    let warning = |(parameter, path): (&str, String)| {
        let text = format!(
            "the systemd service cannot read {path} ({parameter}), because {}",
            obstacle(&path, has_own_group)?
        );
        let remedy = if matches!(parameter, "sslkey" | "keyfile") {
            "move the key to /etc/ssl, give it the mode 0640 and a group of its own, and add that group to the unit \
             with SupplementaryGroups=; see docs/deploy.md"
        } else {
            "move the certificate to /etc/ssl, and give it the mode 0644"
        };
        Some(Finding::warning("sandbox", text, remedy))
    };
    tls_files(settings).into_iter().filter_map(warning).collect()
}

/// The cron recipe gives the configuration to the group of cron's user, and keeps no URL in the credential store.
fn runs_from_cron(service: &Service, installed: &[PathBuf]) -> bool {
    let has_root_group = fs::metadata(service.file()).is_ok_and(|file| file.gid() == 0);
    !has_root_group && !installed.iter().any(|path| path.starts_with(STORE))
}

/// Returns each path at which a unit of this service may be.
fn unit_files(service: &Service) -> Vec<String> {
    let suffixes = match service {
        Service::Main => vec![String::new()],
        Service::Instance(name) => vec!["@".into(), format!("@{name}")],
    };
    let mut units = Vec::new();
    for folder in UNIT_FOLDERS {
        for suffix in &suffixes {
            units.push(format!("{folder}/outboxd{suffix}.service"));
            units.push(format!("{folder}/outboxd-once{suffix}.service"));
        }
    }
    units
}

/// Returns whether a drop-in file of one of the units has one of these settings.
fn has_drop_in(units: &[String], settings: &[&str]) -> bool {
    let files = units.iter().filter_map(|unit| fs::read_dir(format!("{unit}.d")).ok()).flatten().flatten();
    let mut texts = files.filter_map(|file| read_text(&file.path(), UNIT_FILE_MAX).ok());
    texts.any(|text| text.lines().any(|line| settings.iter().any(|setting| line.starts_with(setting))))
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
