//! Explains a command that has found no event: which filter excludes all events, and what the user may have meant.

use std::time::{Duration, Instant};

use crate::cli::print;
use crate::error::Result;
use crate::event::Reason;
use crate::outbox::{Filter, Listed, Outbox, Status, newest_match};
use crate::text::cut;

/// The time limit of a search that only serves to produce a hint. After this time, the search reads no further page of
/// the table.
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(1);

/// A hint quotes at most this many characters of an event's value.
const QUOTED_MAX: usize = 80;

/// A flag that selects events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flag {
    Type,
    Key,
    Status,
    OlderThan,
    NewerThan,
    /// This stands for both `--since` and `--until`. They are removed together, because each of them excludes an event
    /// that was never published.
    Published,
    Cause,
    Error,
}

/// Returns a hint for each of `flags` whose removal would make the command match an event. `search` looks for one event
/// that matches a given filter and cause, and gives up at the given time.
pub(super) fn hints(
    filter: &Filter,
    cause: Option<Reason>,
    flags: &[Flag],
    mut search: impl FnMut(Filter, Option<Reason>, Instant) -> Result<Option<Listed>>,
) -> Vec<String> {
    let hint = |flag: &Flag| {
        let (wider, wider_cause) = (flag.removed_from(filter), cause.filter(|_| *flag != Flag::Cause));
        if wider == *filter && wider_cause == cause {
            return None;
        }
        // The command has done its work, so a failed search does not fail it.
        let event = search(wider, wider_cause, Instant::now() + SEARCH_MAX).ok()??;
        let (name, remedy) = (flag.name(), flag.remedy(&event));
        Some(print::one_line(&format!("{name} excludes all events that match the other filters: {remedy}")))
    };
    flags.iter().filter_map(hint).collect()
}

/// Prints which of `flags` excluded all events, for a command that works only on PUBLISHED events.
pub(super) fn warn_of_published(outbox: &mut Outbox, filter: &Filter, flags: &[Flag]) {
    let filter = Filter { statuses: vec![Status::Published], ..filter.clone() };
    let search = |wider, cause, until| newest_match(outbox, wider, cause, until);
    hints(&filter, None, flags, search).iter().for_each(print::error);
}

impl Flag {
    pub(super) const ALL: [Self; 8] = [
        Self::Type,
        Self::Key,
        Self::Status,
        Self::OlderThan,
        Self::NewerThan,
        Self::Published,
        Self::Cause,
        Self::Error,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Type => "--type",
            Self::Key => "--key",
            Self::Status => "--status",
            Self::OlderThan => "--older-than",
            Self::NewerThan => "--newer-than",
            Self::Published => "--since or --until",
            Self::Cause => "--cause",
            Self::Error => "--error",
        }
    }

    pub(super) fn removed_from(self, filter: &Filter) -> Filter {
        let mut wider = filter.clone();
        match self {
            Self::Type => wider.event_types.clear(),
            Self::Key => wider.ordering_key = None,
            Self::Status => wider.statuses.clear(),
            Self::OlderThan => wider.older_than = None,
            Self::NewerThan => wider.newer_than = None,
            Self::Published => (wider.published_since, wider.published_until) = (None, None),
            // The cause is not part of a `Filter`, so `hints` removes it.
            Self::Cause => {}
            Self::Error => wider.error = None,
        }
        wider
    }

    /// Returns a hint that explains how this flag matches, and quotes the value that `event` has. `event` is an event
    /// that matches once the flag is removed.
    fn remedy(self, event: &Listed) -> String {
        let has = |what: &str, value: Option<&str>| match value {
            Some(value) => format!("event {} has the {what} {:?}", event.id, cut(value, QUOTED_MAX)),
            None => format!("event {} has no {what}", event.id),
        };
        match self {
            Self::Type => format!(
                "this flag takes one event type or pattern; case matters, and * is the only wildcard; {}",
                has("type", Some(&event.event_type))
            ),
            Self::Key => {
                format!(
                    "this flag takes the exact key, without wildcards; {}",
                    has("key", event.ordering_key.as_deref())
                )
            }
            Self::Status => has("status", Some(&event.status)),
            Self::OlderThan | Self::NewerThan => has("creation time", event.created_at.as_deref()),
            Self::Published if event.status == Status::Published.name() => {
                format!("event {} was published outside the given time range; times are in UTC", event.id)
            }
            Self::Published => format!(
                "event {} is {}, and has no time of publication; use --newer-than or --older-than",
                event.id, event.status
            ),
            Self::Cause => has("last error", event.last_error.as_deref()),
            Self::Error => format!(
                "this flag takes text to find in the last error (no wildcards), and --cause takes a reason such as {}; {}",
                Reason::Unroutable.as_str(),
                has("last error", event.last_error.as_deref())
            ),
        }
    }
}
