//! Says how a command names its configuration file, and reads that file.

use std::io;
use std::path::Path;

use crate::config::read_text;

/// The id under which clap stores the `--config` flag.
pub(super) const FLAG: &str = "config";

/// The variable that names the configuration file.
pub(super) const VARIABLE: &str = "OUTBOXD_CONFIG";

/// The maximum size of a configuration file, in bytes. The limit also stops `--config /dev/zero` from reading for ever.
const FILE_MAX: u64 = 1024 * 1024;

pub(super) fn read(path: &Path) -> io::Result<String> {
    read_text(path, FILE_MAX)
}
