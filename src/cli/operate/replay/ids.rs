//! Finds the PUBLISHED rows that `--id` or `--ids` name. All input is read before anything is sent.

use std::collections::HashMap;
use std::fs::File;
use std::io::stdin;
use std::path::Path;

use super::input::{self, AuditFacts, InputEvent, refusal};
use super::lines::SEPARATORS;
use crate::audit::OvertakenKeys;
use crate::cli::print;
use crate::cli::secrets::why;
use crate::config::settings::given::holds_password;
use crate::error::Error;
use crate::outbox::operate::{listed, named};
use crate::outbox::{Outbox, Reference, Status};
use crate::replay::Rows;

/// The number of ids that are looked up in the outbox at once.
pub(in crate::cli::operate) const BATCH: usize = 900;

/// At most this many ids that are not found get their own error message.
const NOT_FOUND_SHOWN: u64 = 10;

const FORMS: &str = "give one id per line, or columns under a header with event_id; if the input comes from \
    audit or list, add --json there";

#[derive(Default)]
pub(in crate::cli::operate) struct FoundRows {
    pub(in crate::cli::operate) rows: Rows,
    pub(in crate::cli::operate) not_found: u64,
    /// The consumer whose audit has listed the rows, if the input is an audit.
    pub(in crate::cli::operate) audited_consumer: Option<String>,
    /// The number of events that may be missing, and that the audit has left out of the input.
    pub(super) undecided: u64,
    /// The keys that such an audit has found overtaken.
    pub(super) overtaken: OvertakenKeys,
    is_from_file: bool,
}

pub(in crate::cli::operate) fn find(
    outbox: &mut Outbox,
    names: &[Reference],
    path: Option<&Path>,
) -> Result<FoundRows, Error> {
    let mut batch: Vec<_> =
        names.iter().map(|name| InputEvent { name: name.to_string(), row: None }).collect();
    let mut found = FoundRows { is_from_file: path.is_some(), ..FoundRows::default() };
    let each = &mut |entry| {
        batch.push(entry);
        if batch.len() < BATCH { Ok(()) } else { found.add(outbox, std::mem::take(&mut batch)) }
    };

    let AuditFacts { consumer, selection, undecided, overtaken } = match path {
        None => AuditFacts::default(),
        Some(path) if path == Path::new("-") => input::read(stdin().lock(), each)?,
        Some(path) => {
            // The path is hidden in the error if it looks like a misplaced URL or connection string, which may hold a
            // password.
            let name = path.to_str().filter(|name| !name.contains(['@', '='])).unwrap_or("...");
            let unread =
                |error| refusal(format!("the file {name:?}: {}; for one event, use --id", why(&error)));
            input::read(File::open(path).map_err(unread)?, each)?
        }
    };
    found.add(outbox, batch)?;
    found.audited_consumer = consumer;
    found.undecided = undecided;
    found.overtaken = overtaken;
    if let Some(selection) = selection {
        found.rows = found.rows.named(selection);
    }
    Ok(found)
}

impl FoundRows {
    fn add(&mut self, outbox: &mut Outbox, entries: Vec<InputEvent>) -> Result<(), Error> {
        let names: Vec<_> =
            entries.iter().filter(|entry| entry.row.is_none()).map(|entry| entry.name.clone()).collect();
        let mut named = named::named(outbox, &names)?.into_iter();
        let rows: Vec<Vec<i64>> = entries
            .iter()
            .map(|entry| match entry.row {
                Some(row) => vec![row],
                None => named.next().unwrap_or_default(),
            })
            .collect();

        let mut published = listed(outbox, &rows.concat())?;
        published.retain(|event| event.status == Status::Published.name());
        let published: HashMap<_, _> =
            published.into_iter().map(|event| (event.id, event.event_id)).collect();

        for (InputEvent { name, row }, mut rows) in entries.into_iter().zip(rows) {
            // A URL that was given in place of an id must not be printed with its password.
            let shown = if holds_password(&name) { "(hidden)" } else { &name };
            // An event id may be any text. So a line with spaces or separators is rejected as a title or a row of
            // columns only if the outbox has no such event.
            let has_words = name.contains(char::is_whitespace) || name.contains(SEPARATORS);
            if self.is_from_file && rows.is_empty() && has_words {
                return Err(refusal(format!("\"{shown:.40}\" is not an id: {FORMS}")));
            }
            // The event id must match too, because in another outbox, or after a restore, the same row id may belong to
            // a different event.
            rows.retain(|id| published.get(id).is_some_and(|event_id| row.is_none() || *event_id == name));
            if rows.is_empty() {
                self.not_found += 1;
                if self.not_found <= NOT_FOUND_SHOWN {
                    print::error(format_args!("there is no PUBLISHED event {shown:?} in {}", outbox.table()));
                }
            }
            self.rows.extend(rows);
        }
        Ok(())
    }
}
