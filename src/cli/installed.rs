//! Locates the settings of the packaged systemd units and of the manual's cron recipe. A command falls back on them if
//! it is given no server, so that the commands suggested by the log, an alert and the status page work as printed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::config::{Problem, read_text};

/// The folder that holds all of these settings. Functions take it as `etc`, so that a unit test can give them its own.
pub(super) const ETC: &str = "/etc";

/// The folder of the configuration files, within [`ETC`].
const FOLDER: &str = "outboxd";

/// The folder from which the systemd units load their credentials, within [`ETC`].
pub(super) const STORE: &str = "credstore";

/// The limit in bytes for reading a unit's `EnvironmentFile`.
const UNIT_FILE_MAX: u64 = 64 * 1024;

/// One relay of the package. Its service and its timer share all files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Service {
    Main,
    /// An instance of the template units, such as `shop` in `outboxd@shop`.
    Instance(String),
}

impl Service {
    /// Returns the service whose configuration is `file`, which may be a relative path.
    pub(super) fn of_file(etc: &Path, file: &Path) -> Option<Self> {
        // Only the folder is resolved. If the file is a link, its own name still says which service reads it.
        let folder = std::path::absolute(file).ok()?.parent()?.canonicalize().ok()?;
        if folder != etc.join(FOLDER).canonicalize().ok()? {
            return None;
        }
        Some(match file.file_name()?.to_str()?.strip_suffix(".toml")? {
            "outboxd" => Self::Main,
            name => Self::Instance(name.into()),
        })
    }

    /// Returns the service for which systemd has made `file`, as a private copy of its configuration. `credentials` is
    /// the folder of such copies, which has the unit's name.
    pub(super) fn of_copy(file: &Path, credentials: &Path) -> Option<Self> {
        if file != credentials.join("outboxd.toml") {
            return None;
        }
        let unit = credentials.file_name()?.to_str()?.strip_suffix(".service")?;
        let (program, service) = match unit.split_once('@') {
            Some((program, name)) => (program, Self::Instance(name.into())),
            None => (unit, Self::Main),
        };
        ["outboxd", "outboxd-once"].contains(&program).then_some(service)
    }

    /// Returns the path of the configuration file.
    pub(super) fn file(&self, etc: &Path) -> PathBuf {
        match self {
            Self::Main => etc.join(format!("{FOLDER}/outboxd.toml")),
            Self::Instance(name) => etc.join(format!("{FOLDER}/{name}.toml")),
        }
    }

    /// Returns the files that may hold the URL of this `setting`. The first one that can be read counts.
    pub(super) fn url_files(&self, etc: &Path, setting: &str) -> Vec<PathBuf> {
        match self {
            // The second file is that of the cron recipe, which knows no instances.
            Self::Main => {
                vec![etc.join(format!("{STORE}/outboxd.{setting}")), etc.join(format!("{FOLDER}/{setting}"))]
            }
            Self::Instance(name) => vec![etc.join(format!("{STORE}/outboxd.{name}.{setting}"))],
        }
    }

    /// Returns the path of the units' `EnvironmentFile`.
    pub(super) fn variables_file(&self, etc: &Path) -> PathBuf {
        match self {
            Self::Main => etc.join("default/outboxd"),
            Self::Instance(name) => etc.join(format!("default/outboxd-{name}")),
        }
    }

    /// Returns the name and the value of each variable in that file.
    pub(super) fn variables(&self, etc: &Path) -> BTreeMap<String, String> {
        let text = read_text(&self.variables_file(etc), UNIT_FILE_MAX).unwrap_or_default();
        let assignments = text.lines().filter_map(|line| line.split_once('='));
        assignments
            .map(|(name, value)| (name.trim().into(), value.trim().trim_matches(['"', '\'']).into()))
            .collect()
    }
}

/// Returns whether a file may exist. This user may not be allowed to look, while a command with `sudo` would find it.
pub(super) fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// Returns the error for a service file that this user may not read. The remedy is not a command, because without this
/// user's variables the same arguments may act on another outbox.
pub(super) fn denied(path: &Path) -> Problem {
    let why = "this user may not read the outboxd service's settings; name another configuration file with \
        --config, or use sudo, and give as flags what you have set in variables, because sudo drops those";
    Problem::new(path.display(), why)
}
