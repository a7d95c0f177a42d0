//! Finds the PUBLISHED rows that `--id` or `--ids` name. All input is read before anything is sent.

use std::collections::HashMap;
use std::fs::File;
use std::io::stdin;
use std::path::Path;

use outboxd::error::Error;
use outboxd::outbox::{Filter, List, Outbox, Reference, Status};
use outboxd::replay::Rows;

use super::input::{self, Entry, Failure};
use super::lines::SEPARATORS;
use crate::cli::print;
use crate::cli::secrets::why;

/// How many entries are looked up at once.
const BATCH: usize = 900;

/// How many of those that are not found are named.
const NOT_FOUND_SHOWN: u64 = 10;

#[derive(Default)]
pub(super) struct Found {
    pub(super) rows: Rows,
    pub(super) not_found: u64,
    is_from_file: bool,
}

pub(super) fn find(mut outbox: Outbox, names: &[Reference], path: Option<&Path>) -> Result<Found, Failure> {
    let mut batch = Vec::from_iter(names.iter().map(|it| Entry { name: it.to_string(), row: None }));
    let mut found = Found { is_from_file: path.is_some(), ..Found::default() };
    let each = &mut |entry| {
        batch.push(entry);
        if batch.len() < BATCH { Ok(()) } else { found.add(&mut outbox, std::mem::take(&mut batch)) }
    };
    let selection = match path {
        None => None,
        Some(path) if path == Path::new("-") => input::read(stdin().lock(), each)?,
        Some(path) => {
            let unread = |error| {
                // A URL in the wrong place may hold a password.
                let name = path.to_str().filter(|it| !it.contains(['@', '='])).unwrap_or("...");
                Failure::Input(format!(
                    "cannot read the file {name:?}: {}; for one event, use --id",
                    why(&error)
                ))
            };
            input::read(File::open(path).map_err(unread)?, each)?
        }
    };
    found.add(&mut outbox, batch)?;
    if let Some(selection) = selection {
        found.rows = found.rows.named(selection);
    }
    Ok(found)
}

impl Found {
    fn add(&mut self, outbox: &mut Outbox, entries: Vec<Entry>) -> Result<(), Failure> {
        let names = Vec::from_iter(entries.iter().filter(|it| it.row.is_none()).map(|it| it.name.clone()));
        let mut named = outbox.named(&names).map_err(Failure::Database)?.into_iter();
        let rows = entries.iter().map(|it| it.row.map(|row| vec![row]).or_else(|| named.next()));
        let rows = Vec::from_iter(rows.map(Option::unwrap_or_default));
        let published = published(outbox, rows.concat()).map_err(Failure::Database)?;
        for (entry, mut rows) in entries.iter().zip(rows) {
            // Any text can be an event id, so only the outbox can tell one from a title or from several columns.
            if self.is_from_file
                && rows.is_empty()
                && entry.name.contains(|it: char| it.is_whitespace() || SEPARATORS.contains(&it))
            {
                return Err(Failure::Input(format!(
                    "\"{:.40}\" is not an id: give one id a line, or columns under a header with event_id or id; to \
                     audit and list, add --json",
                    entry.name
                )));
            }
            // In another outbox, or after a restore, the same row id is another event.
            rows.retain(|row| published.get(row).is_some_and(|id| entry.row.is_none() || *id == entry.name));
            if rows.is_empty() {
                self.not_found += 1;
                if self.not_found <= NOT_FOUND_SHOWN {
                    print::error(format_args!(
                        "there is no PUBLISHED event {:?} in {}",
                        entry.name,
                        outbox.table()
                    ));
                }
            }
            self.rows.extend(rows);
        }
        Ok(())
    }
}

/// The event ids of those rows that are PUBLISHED.
fn published(outbox: &mut Outbox, rows: Vec<i64>) -> Result<HashMap<i64, String>, Error> {
    if rows.is_empty() {
        return Ok(HashMap::new()); // a filter without events matches all
    }
    let events = rows.into_iter().map(Reference::Row).collect();
    let filter = Filter { events, statuses: vec![Status::Published], ..Filter::default() };
    let listing = outbox.list(&List { filter, limit: u64::MAX, newest: false, after: None })?;
    Ok(listing.events.into_iter().map(|it| (it.id, it.event_id)).collect())
}
