//! Where a server's programs are: on this machine, in a folder with the `/usr` of another Debian release, or in a
//! conda-forge prefix.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// This script runs its arguments with the root's `/usr` mounted over the machine's, keeping its process id. Only these
/// processes see the mount, which ends with the last of them. Users, `/proc`, `/tmp` and the network stay shared.
const WITH_OTHER_USR: &str = r#"mount --bind "$0/usr" /usr && exec "$@""#;

/// Names a conda-forge prefix with the packages `postgresql` and `rabbitmq-server`.
const PREFIX_VARIABLE: &str = "OUTBOXD_TEST_PREFIX";

/// A prefix's folders of programs. `bin` comes last, because it has only wrappers of RabbitMQ's scripts.
const PREFIX_FOLDERS: [&str; 3] = ["lib/rabbitmq/sbin", "lib/erlang/bin", "bin"];

#[derive(Clone)]
pub enum Root {
    Machine,
    /// A tree with `usr` in it. Only the superuser can run its programs.
    Debian(PathBuf),
    Prefix(PathBuf),
}

impl Root {
    /// The Debian root that this environment variable names; without it the prefix, or else the machine.
    pub fn given_by(variable: &str) -> Root {
        let debian = folder_named_by(variable).map(Root::Debian);
        debian.or_else(|| folder_named_by(PREFIX_VARIABLE).map(Root::Prefix)).unwrap_or(Root::Machine)
    }

    /// A command that sees the variable PATH and no other.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = match self {
            Root::Debian(root) => {
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", WITH_OTHER_USR]).arg(root).arg(program);
                command
            }
            Root::Machine | Root::Prefix(_) => Command::new(program),
        };
        let mut path: Vec<_> = env::var_os("PATH").iter().flat_map(env::split_paths).collect();
        if let Root::Prefix(prefix) = self {
            // RabbitMQ's scripts take the first `erl` that they find.
            path.insert(0, prefix.join("lib/erlang/bin"));
        }
        command.env_clear().env("PATH", env::join_paths(path).unwrap());
        command
    }

    /// The folder of a server's programs: `parent/<prefix><version><suffix>` with the highest version that holds
    /// `program`, as the root's own programs see it. Otherwise one of the machine's PATH, or of the conda-forge prefix.
    pub fn find(&self, parent: &str, prefix: &str, suffix: &str, program: &str) -> Option<PathBuf> {
        self.newest(parent, prefix, suffix, program).or_else(|| match self {
            Root::Machine => Some(find_in_path(program)?.canonicalize().ok()?.parent()?.to_owned()),
            Root::Debian(_) => None,
            Root::Prefix(root) => {
                PREFIX_FOLDERS.iter().map(|it| root.join(it)).find(|it| it.join(program).is_file())
            }
        })
    }

    /// Like `find`, but searches only below `parent`.
    pub fn newest(&self, parent: &str, prefix: &str, suffix: &str, program: &str) -> Option<PathBuf> {
        let inside = match self {
            Root::Prefix(root) => root.join(parent.trim_start_matches("/usr/")),
            Root::Machine | Root::Debian(_) => PathBuf::from(parent),
        };
        let outside = match self {
            Root::Debian(root) => root.join(parent.trim_start_matches('/')),
            Root::Machine | Root::Prefix(_) => inside.clone(),
        };
        let versions = fs::read_dir(outside).ok()?.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let version: Vec<u32> =
                name.strip_prefix(prefix)?.split('.').map_while(|part| part.parse().ok()).collect();
            let found = entry.path().join(suffix).join(program).is_file();
            found.then(|| (version, inside.join(name).join(suffix)))
        });
        versions.max().map(|(_, folder)| folder)
    }
}

/// Returns the PATH for the programs that tests run. A prefix comes first, because the machine may have no `psql`.
pub fn search_path() -> String {
    let path = env::var("PATH").expect("PATH is set");
    match folder_named_by(PREFIX_VARIABLE) {
        Some(prefix) => format!("{}/bin:{path}", prefix.display()),
        None => path,
    }
}

fn folder_named_by(variable: &str) -> Option<PathBuf> {
    let path = env::var_os(variable).filter(|path| !path.is_empty())?;
    Some(fs::canonicalize(&path).unwrap_or_else(|error| panic!("{variable}={path:?}: {error}")))
}

/// A program in one of the folders of PATH.
pub fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file())
}
