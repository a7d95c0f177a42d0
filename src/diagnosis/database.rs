//! Checks the database server: its version, clock and time zone, whether it accepts writes, a pooler, old snapshots,
//! and whether commits survive a crash.

use crate::config::Database;
use crate::config::url::database::tls::Protection;
use crate::error::{Error, Kind, Server, item};
use crate::outbox::OldSnapshot;
use crate::outbox::connect::failure::GRANT_PRIVILEGE;
use crate::outbox::inspect::{Inspector, ServerFacts};
use crate::outbox::operate::{SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS};
use crate::text;

use super::durability;
use crate::error::finding::{Finding, State};

/// The PostgreSQL versions on which outboxd is tested.
const TESTED: &str = "15, 17 and 18";

/// The oldest major version of PostgreSQL that supports all of outboxd's SQL functions and triggers.
const OLDEST: i32 = 14;

/// The clocks of the database and this machine may differ by this many seconds without a warning.
const CLOCK_MAX_S: f64 = 5.0;

/// Adds the findings about the database server to `findings`. Returns the session's role, or `None` if the database
/// cannot be reached.
pub(super) fn check(
    database: &Database,
    inspector: &mut Inspector,
    findings: &mut Vec<Finding>,
) -> Option<String> {
    let mut reach = || Ok((inspector.start_pooler_test()?, inspector.server()?, inspector.protection()?));
    let (is_direct, server, protection) = match reach() {
        Ok(reached) => reached,
        Err(error) => {
            findings.push(failed("database", &error));
            return None;
        }
    };
    findings.extend([reached(&database.describe(), &server, protection), version(&server)]);

    let writable = inspector.try_writing().and_then(|()| inspector.ensure_standbys());
    findings.push(match writable {
        Ok(()) => Finding::ok(item::WRITABLE, "the database takes writes"),
        Err(error) => unchecked(item::WRITABLE, &error),
    });
    findings.push(clock(&server));

    let zone = inspector.zone().map(|(zone, offset)| match database.time_zone {
        Some(_) => format!(
            "timestamps without a time zone are read as {zone}, as time_zone specifies; that zone is now \
             UTC{offset}"
        ),
        None => format!("the session's zone is {zone}, which is now UTC{offset}"),
    });
    let pooler = is_direct().map(|is_direct| {
        if is_direct {
            "none: outboxd is connected to the server directly"
        } else {
            "outboxd is connected through a connection pooler; if the pooler is in transaction mode, do \
             not use outboxd init, but run the SQL from outboxd init --print yourself; to test the mode, \
             add --listen"
        }
    });
    findings.extend([Finding::from_result("time_zone", zone), Finding::from_result("pooler", pooler)]);

    match inspector.snapshot_holders(SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS) {
        Ok(old) if old.is_empty() => {
            findings.push(Finding::ok("snapshots", "no old snapshot holds up vacuum"))
        }
        Ok(old) => findings.extend(old.iter().map(OldSnapshot::finding)),
        Err(error) => findings.push(unchecked("snapshots", &error)),
    }
    match inspector.durability() {
        Ok(facts) => findings.extend(durability::findings(&facts)),
        Err(error) => findings.push(unchecked("durability", &error)),
    }
    Some(server.role)
}

/// Returns the finding for a check whose query failed. The usual remedy for a missing privilege (SQLSTATE 42501) is to
/// run `check`, which is of no use in the output of `check` itself.
pub(super) fn failed(item: &'static str, error: &Error) -> Finding {
    let finding = Finding::of(item, error);
    let lacks_privilege = error.sqlstate() == Some("42501");
    if lacks_privilege && error.remedy().is_some() { finding.with_remedy(GRANT_PRIVILEGE) } else { finding }
}

/// Works like [`failed`]. A missing privilege is only a warning here, because the relay itself does not need that
/// query.
pub(super) fn unchecked(item: &'static str, error: &Error) -> Finding {
    let finding = failed(item, error);
    if error.kind() != Kind::Denied(Server::Database) {
        return finding;
    }
    Finding { state: State::Warning, text: format!("not checked: {}", finding.text), ..finding }
}

fn reached(address: &str, server: &ServerFacts, protection: Protection) -> Finding {
    let ServerFacts { role, round_trip, .. } = server;
    let standby = if server.is_standby { ", a standby" } else { "" };
    let how = match protection {
        Protection::Plain => "without TLS",
        Protection::Encrypted => "over unverified TLS",
        Protection::VerifiedCa => "over TLS with a verified CA",
        Protection::VerifiedCaAndName => "over TLS with a verified CA and name",
    };
    let round_trip = text::duration(*round_trip);
    Finding::ok(
        "database",
        format!("{address} accepts the login as {role}{standby}, {how}, round trip {round_trip}"),
    )
}

fn version(server: &ServerFacts) -> Finding {
    let ServerFacts { version, major, .. } = server;
    let text = format!("PostgreSQL {version}");
    if *major >= OLDEST {
        return Finding::ok("database_version", format!("{text}; outboxd is tested on {TESTED}"));
    }
    Finding::warning(
        "database_version",
        format!("{text} is too old: outboxd init needs version {OLDEST} or later"),
        format!("upgrade the server; outboxd is tested on PostgreSQL {TESTED}"),
    )
}

fn clock(server: &ServerFacts) -> Finding {
    let ahead = server.clock_ahead_s;
    let side = if ahead < 0.0 { "behind" } else { "ahead of" };
    let text = format!("the database's clock is {:.1} s {side} this machine's", ahead.abs());
    if ahead.abs() <= CLOCK_MAX_S + server.round_trip.as_secs_f64() {
        return Finding::ok("clock", text);
    }
    Finding::warning(
        "clock",
        format!(
            "{text}; the times of events follow the database's clock, while the log follows this machine's"
        ),
        "correct the wrong clock, and synchronise both with NTP",
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn server(major: i32, clock_ahead_s: f64, round_trip_ms: u64) -> ServerFacts {
        ServerFacts {
            version: format!("{major}.1"),
            major,
            role: "app".into(),
            is_standby: false,
            round_trip: Duration::from_millis(round_trip_ms),
            clock_ahead_s,
        }
    }

    #[test]
    fn a_postgresql_version_before_14_gets_a_warning() {
        for (major, expected) in [(13, State::Warning), (14, State::Ok), (15, State::Ok), (18, State::Ok)] {
            assert_eq!(version(&server(major, 0.0, 1)).state, expected, "{major}");
        }
    }

    #[test]
    fn a_clock_difference_gets_a_warning_only_above_five_seconds_plus_the_round_trip() {
        for (ahead, round_trip_ms, expected, words) in [
            (0.2, 1, State::Ok, "0.2 s ahead of"),
            (-4.9, 1, State::Ok, "4.9 s behind"),
            (-5.2, 1, State::Warning, "5.2 s behind"),
            (3600.0, 1, State::Warning, "3600.0 s ahead of"),
            (6.0, 2_000, State::Ok, "6.0 s ahead of"),
        ] {
            let found = clock(&server(15, ahead, round_trip_ms));
            assert_eq!(found.state, expected, "{ahead}");
            assert!(found.text.contains(words), "{}", found.text);
        }
    }
}
