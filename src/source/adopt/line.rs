//! A line is one key of the proposed source. It holds the key's SQL, or the reasons why the user has to choose that
//! SQL.

use std::fmt;

use crate::config::Source;

/// The number of candidates is limited, because a long list would hide the rest of the printed file.
const CANDIDATES_MAX: usize = 12;

/// A key of the `[[source]]` for which `adopt` can propose SQL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceKey {
    Pending,
    Done,
    EventType,
    Payload,
    OrderBy,
    EventId,
    OrderingKey,
    Headers,
    Exchange,
    RoutingKey,
    CreatedAt,
    ExpiredAt,
}

impl SourceKey {
    /// Returns whether the relay needs this key. Any other key has a default, which the user can choose by deleting its
    /// line.
    pub(crate) fn is_required(self) -> bool {
        Source::REQUIRED.contains(&self.name())
    }

    /// Returns the key as it is written in the configuration file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Done => "done",
            Self::EventType => "event_type",
            Self::Payload => "payload",
            Self::OrderBy => "order_by",
            Self::EventId => "event_id",
            Self::OrderingKey => "ordering_key",
            Self::Headers => "headers",
            Self::Exchange => "exchange",
            Self::RoutingKey => "routing_key",
            Self::CreatedAt => "created_at",
            Self::ExpiredAt => "expired_at",
        }
    }
}

impl fmt::Display for SourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

pub(crate) struct Line {
    pub(crate) key: SourceKey,
    /// Without SQL the line is open, which means that the user has to choose its value.
    pub(crate) sql: Option<String>,
    /// These comments say why the line is open, or what to check about its SQL.
    pub(crate) remarks: Vec<String>,
    /// An open line offers these SQL expressions to choose from, the likeliest first.
    pub(crate) candidates: Vec<String>,
}

impl Line {
    pub(super) fn with_sql(key: SourceKey, sql: String) -> Self {
        Self { key, sql: Some(sql), remarks: Vec::new(), candidates: Vec::new() }
    }

    pub(super) fn open(key: SourceKey, why: String, candidates: impl IntoIterator<Item = String>) -> Self {
        Self { key, sql: None, remarks: vec![why], candidates: Vec::new() }.offering(candidates)
    }

    /// Leaves the line to the user for this reason. The line's SQL becomes its first candidate.
    pub(super) fn doubting(self, why: String) -> Self {
        Self::open(self.key, why, self.choices().cloned()).remarking(self.remarks)
    }

    /// Returns the SQL of a filled line, or the candidates of an open one.
    pub(super) fn choices(&self) -> impl Iterator<Item = &String> {
        self.sql.iter().chain(&self.candidates)
    }

    pub(super) fn offering(mut self, candidates: impl IntoIterator<Item = String>) -> Self {
        for candidate in candidates {
            if self.candidates.len() < CANDIDATES_MAX && !self.candidates.contains(&candidate) {
                self.candidates.push(candidate);
            }
        }
        self
    }

    pub(super) fn remarking(mut self, remarks: impl IntoIterator<Item = String>) -> Self {
        self.remarks.extend(remarks);
        self
    }

    /// Applies `change` to the line's SQL and to every candidate.
    pub(super) fn map(mut self, change: impl Fn(&str) -> String) -> Self {
        for sql in self.sql.iter_mut().chain(&mut self.candidates) {
            *sql = change(sql);
        }
        self
    }
}
