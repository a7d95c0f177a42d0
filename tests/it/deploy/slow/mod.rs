//! These tests are about the Makefile and the harness. They need a namespace, or the tools and folders of Debian.

mod checkout;
mod from_source;
mod installation;
mod prerequisites;
mod versions;
