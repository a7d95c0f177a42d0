//! An audit's counts as a file for the node exporter's textfile collector.

use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::cli::monitoring::file;
use crate::outbox::Audited;

/// An audit that failed has no counts.
pub(super) fn write(path: &Path, consumer: &str, audited: Option<&Audited>) -> Result<(), String> {
    let count = |field: fn(&Audited) -> u64| audited.map(field);
    let gauges = [
        (
            "success",
            "Whether the last audit came to a result.",
            Some(u64::from(audited.is_some_and(|it| it.new_keys == 0))),
        ),
        ("timestamp_seconds", "When the last audit ended.", UNIX_EPOCH.elapsed().ok().map(|it| it.as_secs())),
        ("missing_events", "Published events that the consumer never handled.", count(|it| it.missing)),
        ("expired_events", "Missing events that are past their deadline.", count(|it| it.expired)),
        ("handled_events", "Published events that are in the consumer's inbox.", count(|it| it.handled)),
        ("on_their_way_events", "Unhandled events within the grace.", count(|it| it.on_their_way)),
        ("not_known_events", "Unhandled events older than the evidence.", count(|it| it.not_known)),
        ("other_events", "Unhandled events of another type or destination.", count(|it| it.other)),
    ];
    let consumer = consumer.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let families = gauges.into_iter().filter_map(|(name, help, value)| {
        let (name, value) = (format!("outboxd_audit_{name}"), value?);
        Some(format!(
            "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{consumer=\"{consumer}\"}} {value}\n"
        ))
    });
    file::write(path, &families.collect::<String>())
}
