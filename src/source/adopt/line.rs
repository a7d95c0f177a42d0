//! A line is one key of the proposed source. It holds the key's SQL, or the reasons why the user has to choose that
//! SQL.

/// The number of candidates is limited, because a long list would hide the rest of the printed file.
const CANDIDATES_MAX: usize = 12;

pub(crate) struct Line {
    pub(crate) key: &'static str,
    /// Without SQL the line is open, which means that the user has to choose its value.
    pub(crate) sql: Option<String>,
    /// These comments say why the line is open, or what to check about its SQL.
    pub(crate) remarks: Vec<String>,
    /// An open line offers these SQL expressions to choose from, the likeliest first.
    pub(crate) candidates: Vec<String>,
}

impl Line {
    pub(super) fn filled(key: &'static str, sql: String) -> Self {
        Self { key, sql: Some(sql), remarks: Vec::new(), candidates: Vec::new() }
    }

    pub(super) fn open(key: &'static str, why: String, candidates: impl IntoIterator<Item = String>) -> Self {
        Self { key, sql: None, remarks: vec![why], candidates: Vec::new() }.offering(candidates)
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
