//! Fetches PUBLISHED events with their payloads, for a replay. Reads only, and locks nothing.

use super::query::Query;
use crate::error::Result;
use crate::event::Event;
use crate::outbox::Outbox;
use crate::outbox::claim::fetch;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, values};
use crate::row::Row;

const WHAT: &str = "fetching events to replay";

impl Outbox {
    /// Splits rows into runs of at most so many bytes. A larger row goes alone.
    pub(crate) fn by_size(&mut self, rows: &[i64], bytes_max: usize) -> Result<Vec<Vec<i64>>> {
        let Ok(sized) = Self::of_rows(sql::replay::SIZES, rows).attempt(self)? else {
            return Ok(rows.iter().map(|row| vec![*row]).collect());
        };
        let (mut runs, mut bytes) = (Vec::<Vec<i64>>::new(), 0);
        for row in sized {
            let (id, size) = (row.get("id")?, row.count("size")?);
            bytes += size;
            match runs.last_mut() {
                Some(run) if bytes <= bytes_max as u64 => run.push(id),
                _ => {
                    runs.push(vec![id]);
                    bytes = size;
                }
            }
        }
        Ok(runs)
    }

    /// Those of these rows that are still PUBLISHED, in id order. One that cannot be read is found by halving.
    pub(crate) fn refetch(&mut self, rows: &[i64]) -> Result<Vec<Row>> {
        match Self::of_rows(sql::replay::FETCH, rows).attempt(self)? {
            Ok(found) => (found.iter().map(|row| &row.0).map(fetch::reader()))
                .map(|read| read.map_err(|error| failure(WHAT, &error)))
                .collect(),
            Err(_) if rows.len() > 1 => {
                let (first, second) = rows.split_at(rows.len() / 2);
                Ok(self.refetch(first)?.into_iter().chain(self.refetch(second)?).collect())
            }
            Err(bad) => Ok(Vec::from_iter(self.listed(rows)?.into_iter().map(|it| {
                // Cut as in `{fetched}`.
                let ordering_key = it.ordering_key.map(|key| key.chars().take(256).collect());
                let event = Event { ordering_key, ..Event::new(it.id, it.event_id, it.event_type) };
                Row { unreadable: Some(format!("its row cannot be read: {}", bad.why)), ..event.into() }
            }))),
        }
    }

    fn of_rows(text: &str, rows: &[i64]) -> Query {
        let parameters = values![ids = rows.to_vec()];
        Query::new(WHAT, text, parameters).filling(&[("over_max_age", "false")]).by_index()
    }
}
