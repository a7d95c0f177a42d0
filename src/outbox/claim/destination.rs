//! Writes an event's destination as a text, by which claims leave out paused destinations. This file does no I/O.
//!
//! The test `database::statements` compiles this file too, to compare its texts with those of the server.

use crate::event::Event;

/// The columns that decide where an event goes, as one text. The SQL part `destination` builds the same text.
pub(crate) struct DestinationText<'a> {
    /// The event's type and the row's exchange, followed by `=` if the row has its own routing key, or else by `:`.
    pub(crate) head: String,
    /// The first part of the row's routing key, or of the event's ordering key if the row has no routing key. The stem
    /// ends before the first dot-separated word with a digit: `order.eu.` for `order.eu.42`. It is empty if no word has
    /// a digit. `rest` is the remainder of the key.
    pub(crate) stem: &'a str,
    pub(crate) rest: &'a str,
    pub(crate) has_own_routing_key: bool,
}

impl<'a> DestinationText<'a> {
    pub(crate) fn of(event: &'a Event) -> Self {
        let routing_key = event.routing_key.as_deref().filter(|key| !key.is_empty());
        let exchange = event.exchange.as_ref().map(|name| format!("={name}")).unwrap_or_default();
        let mark = if routing_key.is_some() { '=' } else { ':' };
        let key = routing_key.or(event.ordering_key.as_deref()).unwrap_or_default();
        let before_digit = key.split_once(|c: char| c.is_ascii_digit()).map_or("", |(before, _)| before);
        let (stem, rest) = key.split_at(before_digit.trim_end_matches(|c| c != '.').len());
        Self {
            head: format!("{}\n{exchange}\n{mark}", event.event_type),
            stem,
            rest,
            has_own_routing_key: routing_key.is_some(),
        }
    }

    /// Returns the text up to the end of the stem. All keys with this stem share that beginning.
    pub(crate) fn up_to_stem(&self) -> String {
        format!("{}{}\n", self.head, self.stem)
    }

    /// Returns the whole text. The text ends with a newline, so that it is not the beginning of a longer key's text.
    pub(crate) fn full(&self) -> String {
        format!("{}{}{}\n", self.up_to_stem(), self.stem, self.rest)
    }
}
