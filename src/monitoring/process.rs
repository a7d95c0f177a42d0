//! Reads the `process_*` metrics from the kernel. It reads only /proc/self, because a hardened systemd unit hides the
//! rest of /proc.

use std::fs;
use std::time::SystemTime;

use super::text::unix;

/// The unit of the CPU times in /proc (`USER_HZ`). It is 100 per second on every architecture that Linux runs on today.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the names and values of the `process_*` metrics. A value that cannot be read is `None`.
pub(super) fn read(started: SystemTime) -> [(&'static str, Option<f64>); 7] {
    let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    let status = read("status");
    [
        ("process_cpu_seconds_total", cpu_seconds(&read("stat"))),
        ("process_resident_memory_bytes", status_field(&status, "VmRSS:").map(|kib| kib * 1024.0)),
        ("process_virtual_memory_bytes", status_field(&status, "VmSize:").map(|kib| kib * 1024.0)),
        ("process_open_fds", fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as f64)),
        ("process_max_fds", status_field(&read("limits"), "Max open files")),
        ("process_threads", status_field(&status, "Threads:")),
        ("process_start_time_seconds", Some(unix(started))),
    ]
}

/// Returns the user plus system CPU time, from fields 14 and 15 of /proc/self/stat. Fields are counted from the last
/// `)`, because field 2 is the program's name in parentheses, which may contain any character.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Returns the first number on the line that starts with `name`.
fn status_field(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_process_metric_has_a_plausible_value() {
        let least = [0.0, 1e5, 1e6, 3.0, 16.0, 1.0, 1e9];
        for ((name, figure), least) in read(SystemTime::now()).into_iter().zip(least) {
            assert!(figure.is_some_and(|it| it >= least), "{name}: {figure:?}");
        }
    }

    #[test]
    fn cpu_time_is_parsed_even_if_the_process_name_has_parentheses_and_spaces() {
        let stat = "7 (a) b) R 1 2 3 4 5 6 7 8 9 10 250 150 0 0";
        assert_eq!(cpu_seconds(stat), Some(4.0));
        assert_eq!(cpu_seconds("nonsense"), None);
    }
}
