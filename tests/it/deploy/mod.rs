//! The package, its systemd units, and the versions of the servers (`docs/deploy.md`).

mod package;
mod systemd;
mod versions;
