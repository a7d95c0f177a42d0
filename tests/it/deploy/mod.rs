//! The package, its systemd units, the files for containers, and the versions of the servers (`docs/deploy.md`).

mod alarm;
mod containers;
mod package;
mod roles;
mod slow;
mod systemd;
