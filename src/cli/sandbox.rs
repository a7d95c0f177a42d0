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

/// A drop-in file with one of these settings lets the unit read more files, and only systemd knows which.
const WIDENING: [&str; 4] = ["User=", "Group=", "SupplementaryGroups=", "ProtectHome="];

/// The bits of a mode that let every user read a file, and enter a folder.
const OTHERS_READ: u32 = 0o004;
const OTHERS_ENTER: u32 = 0o001;

/// Returns a warning for each file in the URLs that `service` cannot read. `installed` lists the service's files from which
/// the settings came.
pub(super) fn unreadable_files(
    service: &Service,
    installed: &[PathBuf],
    settings: &Settings,
) -> Vec<Finding> {
    if !runs_in_packaged_sandbox(service, installed) {
        return Vec::new();
    }
    let warning = |(parameter, path): (&str, String)| {
        let text =
            format!("the systemd service cannot read {path} ({parameter}), because {}", obstacle(&path)?);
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

fn runs_in_packaged_sandbox(service: &Service, installed: &[PathBuf]) -> bool {
    // The cron recipe gives the configuration to the group of cron's user, and keeps no URL in the credential store.
    let has_root_group = fs::metadata(service.file()).is_ok_and(|file| file.gid() == 0);
    let is_for_cron = !has_root_group && !installed.iter().any(|path| path.starts_with(STORE));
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
    let is_installed = units.iter().any(|unit| Path::new(unit).exists());
    is_installed && !is_for_cron && !units.iter().any(|unit| has_widening_drop_in(unit))
}

fn has_widening_drop_in(unit: &str) -> bool {
    let files = fs::read_dir(format!("{unit}.d")).into_iter().flatten().flatten();
    let mut texts = files.filter_map(|file| read_text(&file.path(), UNIT_FILE_MAX).ok());
    texts.any(|text| text.lines().any(|line| WIDENING.iter().any(|setting| line.starts_with(setting))))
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

/// Returns the reason why the unit's user, who owns no file and is in no group, cannot read `path`. A missing file has no
/// such reason, because the attempt to connect reports it.
fn obstacle(path: &str) -> Option<String> {
    let path = Path::new(path);
    let target = path.canonicalize().ok()?;
    if target.starts_with(CREDENTIALS) {
        return None;
    }
    if path.is_relative() {
        return Some("the path is relative".into());
    }
    let lacks = |path: &Path, bit: u32| fs::metadata(path).is_ok_and(|it| it.mode() & bit == 0);
    // If the path has a link, the user must be able to reach both the link and its target.
    for folder in path.ancestors().skip(1).chain(target.ancestors().skip(1)) {
        if HIDDEN_FOLDERS.iter().any(|hidden| folder == Path::new(hidden)) {
            return Some(format!("its sandbox hides {}", folder.display()));
        }
        if lacks(folder, OTHERS_ENTER) {
            return Some(format!("its user may not enter {}", folder.display()));
        }
    }
    lacks(&target, OTHERS_READ).then(|| "its user has no permission for that file".into())
}
