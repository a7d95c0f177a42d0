//! A ledger is the list of messages that were published on one channel and still wait for the broker's confirm. It
//! matches each confirm to its messages, so that every message gets exactly one verdict: confirmed, returned or nacked.
//!
//! This file does no I/O, and knows neither the AMQP client nor the outbox table. It relies on these promises of
//! RabbitMQ ("Publisher Confirms" in its manual):
//!
//! - Delivery tags count up from 1 on each channel.
//! - A confirm covers one tag or, with the flag `multiple`, all tags up to that tag.
//! - Confirms may arrive in any order.
//! - A message that is returned as unroutable is still acked afterwards, so an ack alone does not prove that it was
//!   routed.

use std::collections::BTreeMap;

/// Proof that the broker has confirmed a message, and has not returned it.
// Only this file can create a receipt, and only from an ack for a message that was not returned. Marking an event as
// published requires a receipt, so no code path can do that without a confirm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt(());

/// The broker's answer to one published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The broker acked the message and did not return it.
    Confirmed(Receipt),
    /// The broker returned the message as unroutable, for the reason given, and then acked it.
    Returned(String),
    /// The broker nacked the message, which means that at least one queue did not accept it.
    Nacked,
}

/// Tracks the messages of one channel that have no verdict yet, in the order in which they were published.
#[derive(Debug)]
pub(crate) struct Ledger<T> {
    last_tag: u64,
    outstanding: BTreeMap<u64, Entry<T>>,
}

#[derive(Debug)]
struct Entry<T> {
    item: T,
    returned: Option<String>,
}

impl<T> Default for Ledger<T> {
    fn default() -> Self {
        Self { last_tag: 0, outstanding: BTreeMap::new() }
    }
}

impl<T> Ledger<T> {
    /// Records that `item` is the next message published on the channel, which gives it the next delivery tag.
    pub(crate) fn sent(&mut self, item: T) {
        self.last_tag += 1;
        self.outstanding.insert(self.last_tag, Entry { item, returned: None });
    }

    /// Returns the messages that have no verdict yet, in the order in which they were published.
    pub(crate) fn outstanding(&self) -> impl Iterator<Item = &T> {
        self.outstanding.values().map(|entry| &entry.item)
    }

    /// Records that the broker returned a message. A return carries no delivery tag, so the predicate `is_it` has to
    /// recognise the message.
    ///
    /// If the predicate matches several messages, all of them count as returned. Guessing one of them could mark the
    /// message that really was returned as published.
    pub(crate) fn returned(&mut self, is_it: impl Fn(&T) -> bool, reason: &str) {
        for entry in self.outstanding.values_mut().filter(|entry| is_it(&entry.item)) {
            entry.returned = Some(reason.into());
        }
    }

    /// Records the broker's ack of the delivery tag `tag`, or of all tags up to `tag` if `multiple` is set. Returns the
    /// acked messages with their verdicts. Tags that are unknown or already have a verdict are skipped.
    pub(crate) fn ack(&mut self, tag: u64, multiple: bool) -> Vec<(T, Verdict)> {
        self.take(tag, multiple)
            .into_iter()
            .map(|entry| {
                let verdict = match entry.returned {
                    None => Verdict::Confirmed(Receipt(())),
                    Some(reason) => Verdict::Returned(reason),
                };
                (entry.item, verdict)
            })
            .collect()
    }

    /// Records the broker's nack of the delivery tag `tag`, or of all tags up to `tag` if `multiple` is set. Returns
    /// the nacked messages with their verdicts. Tags that are unknown or already have a verdict are skipped.
    pub(crate) fn nack(&mut self, tag: u64, multiple: bool) -> Vec<(T, Verdict)> {
        self.take(tag, multiple).into_iter().map(|entry| (entry.item, Verdict::Nacked)).collect()
    }

    /// Removes and returns all messages that have no verdict. Call this when the channel or its connection has ended,
    /// so that no confirm can arrive any more.
    pub(crate) fn abandon(&mut self) -> Vec<T> {
        std::mem::take(&mut self.outstanding).into_values().map(|entry| entry.item).collect()
    }

    /// Returns the number of messages that have no verdict yet.
    pub(crate) fn len(&self) -> usize {
        self.outstanding.len()
    }

    /// Returns whether every published message has its verdict.
    pub(crate) fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Removes and returns the entries that a confirm covers. Because an entry is removed, a message cannot get a
    /// second verdict.
    fn take(&mut self, tag: u64, multiple: bool) -> Vec<Entry<T>> {
        if !multiple {
            return self.outstanding.remove(&tag).into_iter().collect();
        }
        // `multiple` with tag 0 means "everything so far" (AMQP 0-9-1, basic.ack).
        let above = match tag {
            0 => BTreeMap::new(),
            _ => self.outstanding.split_off(&tag.saturating_add(1)),
        };
        std::mem::replace(&mut self.outstanding, above).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    enum BrokerReply {
        Ack(u64),
        AckUpTo(u64),
        Nack(u64),
        NackUpTo(u64),
        Returned(u32),
    }
    use BrokerReply::*;

    /// Publishes items 1 to `published`, then applies the broker's replies in `steps`. Returns the verdicts as text,
    /// and the number of items still without one. For item 3, the text is `3+` if confirmed, `3-` if nacked and `3r` if
    /// returned.
    fn verdicts(published: u32, steps: &[BrokerReply]) -> (String, usize) {
        let mut ledger = Ledger::default();
        (1..=published).for_each(|item| ledger.sent(item));
        let mut seen = Vec::new();
        for step in steps {
            let batch = match *step {
                Ack(tag) => ledger.ack(tag, false),
                AckUpTo(tag) => ledger.ack(tag, true),
                Nack(tag) => ledger.nack(tag, false),
                NackUpTo(tag) => ledger.nack(tag, true),
                Returned(item) => {
                    ledger.returned(|it| *it == item, "NO_ROUTE");
                    Vec::new()
                }
            };
            seen.extend(batch.into_iter().map(|(item, verdict)| match verdict {
                Verdict::Confirmed(_) => format!("{item}+"),
                Verdict::Nacked => format!("{item}-"),
                Verdict::Returned(reason) => {
                    assert_eq!(reason, "NO_ROUTE");
                    format!("{item}r")
                }
            }));
        }
        assert_eq!(
            (ledger.outstanding().count(), ledger.is_empty()),
            (ledger.len(), seen.len() == published as usize)
        );
        (seen.join(" "), ledger.len())
    }

    #[test]
    fn each_message_gets_exactly_one_verdict() {
        let cases: &[(&str, u32, &[BrokerReply], &str, usize)] = &[
            ("in order", 3, &[Ack(1), Ack(2), Ack(3)], "1+ 2+ 3+", 0),
            ("out of order", 3, &[Ack(3), Ack(1), Ack(2)], "3+ 1+ 2+", 0),
            ("multiple", 5, &[AckUpTo(3)], "1+ 2+ 3+", 2),
            ("multiple after single", 3, &[Ack(2), AckUpTo(3)], "2+ 1+ 3+", 0),
            ("a nack survives a later multiple ack", 5, &[Nack(3), AckUpTo(5)], "3- 1+ 2+ 4+ 5+", 0),
            ("an ack survives a later multiple nack", 3, &[Ack(1), NackUpTo(3)], "1+ 2- 3-", 0),
            ("the first verdict of a tag is final", 2, &[Nack(1), Ack(1), Ack(2), Nack(2)], "1- 2+", 0),
            ("an unknown tag changes nothing", 2, &[Ack(7), Nack(9), Ack(1)], "1+", 1),
            ("tag 0 alone changes nothing", 2, &[Ack(0)], "", 2),
            ("multiple with tag 0 is everything so far", 2, &[AckUpTo(0)], "1+ 2+", 0),
            ("multiple beyond the last tag", 2, &[AckUpTo(99)], "1+ 2+", 0),
            ("multiple of the largest tag", 2, &[AckUpTo(u64::MAX)], "1+ 2+", 0),
            ("an ack after a return is no confirm", 3, &[Returned(2), AckUpTo(3)], "1+ 2r 3+", 0),
            ("a nack after a return stays a nack", 1, &[Returned(1), Nack(1)], "1-", 0),
            ("a return of something else changes nothing", 1, &[Returned(9), Ack(1)], "1+", 0),
            ("a return after the ack comes too late to matter", 1, &[Ack(1), Returned(1)], "1+", 0),
        ];
        for (name, published, steps, expected, left) in cases {
            assert_eq!(verdicts(*published, steps), ((*expected).to_string(), *left), "{name}");
        }
    }

    #[test]
    fn a_return_that_matches_two_messages_marks_both_as_returned() {
        let mut ledger = Ledger::default();
        ledger.sent("twin");
        ledger.sent("twin");
        ledger.returned(|it| *it == "twin", "NO_ROUTE");
        assert!(ledger.ack(2, true).iter().all(|(_, verdict)| matches!(verdict, Verdict::Returned(_))));
    }

    #[test]
    fn abandon_returns_the_unconfirmed_messages_and_later_confirms_are_ignored() {
        let mut ledger = Ledger::default();
        (1..=4).for_each(|item| ledger.sent(item));
        ledger.ack(2, false);
        assert_eq!(ledger.abandon(), [1, 3, 4]);
        assert!(ledger.is_empty());
        assert!(ledger.ack(4, true).is_empty());
    }

    #[test]
    fn delivery_tags_keep_rising_after_earlier_messages_are_acked() {
        let mut ledger = Ledger::default();
        ledger.sent('a');
        ledger.ack(1, false);
        ledger.sent('b');
        assert!(ledger.ack(1, false).is_empty());
        assert_eq!(ledger.ack(2, false).len(), 1);
    }
}
