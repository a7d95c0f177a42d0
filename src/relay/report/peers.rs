//! Tells of another relay on the table that publishes to another broker.

use std::time::{Duration, Instant};

use log::Level;

use crate::clock;
use crate::diagnosis::split;

use super::Report;
use super::happening::Happening;
use super::line::Line;

/// A relay counts as gone when it was not seen for this long. One look can fall between two of its sessions.
const GONE_AFTER: Duration = Duration::from_secs(45);

/// How often the log repeats it.
const REPEAT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
pub(super) struct Sighting {
    is_certain: bool,
    seen: Instant,
    logged: Instant,
}

impl Report {
    pub(in crate::relay) fn saw_peers(&mut self, peers: &[(String, Vec<bool>)]) {
        let Some(split) = self.site.as_ref().and_then(|site| split::find(site, peers)) else {
            if self.split.take_if(|it| clock::since(it.seen) > GONE_AFTER).is_some() {
                Line::new(Level::Info, "no relay with another broker is seen any more").log();
                self.emit(Happening::OtherBrokerGone);
            }
            return;
        };
        let (is_certain, reason, seen) = (split.is_error(), split.to_string(), clock::now());
        let known = self.split.filter(|it| it.is_certain == is_certain && clock::since(it.logged) < REPEAT);
        if known.is_none() {
            let line = match is_certain {
                true => Line::new(Level::Error, "events are split between two brokers"),
                false => Line::new(Level::Warn, "events may be split between two brokers"),
            };
            line.with("reason", reason.as_str()).log();
        }
        self.split = Some(Sighting { is_certain, seen, logged: known.map_or(seen, |it| it.logged) });
        self.emit(Happening::OtherBroker { is_certain, reason: &reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::ConnectedNode;

    #[test]
    fn one_look_that_misses_the_other_relay_does_not_end_the_alarm() {
        let mut report = Report { site: Some(ConnectedNode::of("amqp://a", "shop")), ..Report::default() };
        report.saw_peers(&[("other".into(), vec![false; 5])]);
        report.saw_peers(&[]);
        report.split.as_mut().unwrap().seen -= 2 * GONE_AFTER;
        report.saw_peers(&[]);
        assert!(report.split.is_none());
    }
}
