//! Decides how many messages are resent at once while the publisher looks for a faulty one. This file does no I/O.
//!
//! A suspect is a message that was in flight when a channel or a connection ended. Most
//! suspects are harmless, so their window starts at one message and doubles with each round trip. When the broker
//! closes the suspects' channel, the faulty message is among the messages in flight, and these are bisected: half of
//! them are sent at a time until one is left. Doubling and bisecting each take a number of round trips that grows
//! with the logarithm of the number of suspects.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuspectWindow {
    /// No faulty message is being searched for, and up to `size` messages may be unconfirmed. Each ack or nack adds one
    /// to `size`, so the limit doubles with each round trip.
    Doubling { size: usize },
    /// The next `candidates` messages probably include one that makes the broker close the channel. To find it, half of
    /// them are sent at a time. `size` is the limit on unconfirmed messages to go on with after the search.
    Halving { candidates: usize, size: usize },
}

impl Default for SuspectWindow {
    fn default() -> Self {
        Self::Doubling { size: 1 }
    }
}

impl SuspectWindow {
    /// Returns how many resent messages may be unconfirmed at once. Each step of the search for a faulty message can
    /// duplicate the messages in flight. The result is therefore at most half of `ordinary`, the limit of an ordinary
    /// channel, so that the halving steps add up to about that limit at most.
    pub(super) fn limit(self, ordinary: usize) -> usize {
        let wanted = match self {
            Self::Doubling { size } => size,
            Self::Halving { candidates, .. } => candidates.div_ceil(2),
        };
        wanted.min(ordinary / 2).max(1)
    }

    /// Returns the new limit after the broker has acked or nacked `count` resent messages. Those messages did not close
    /// the channel, so they are ruled out as the faulty one.
    pub(super) fn after_answers(self, count: usize) -> Self {
        match self {
            Self::Doubling { size } => Self::Doubling { size: size.saturating_add(count) },
            Self::Halving { candidates, size } if candidates > count => {
                Self::Halving { candidates: candidates - count, size }
            }
            // The broker answered all candidates without closing the channel, so none was faulty and the search ends.
            Self::Halving { size, .. } => Self::Doubling { size },
        }
    }

    /// Returns the new limit after the broker has closed the channel while `in_flight` resent messages were
    /// unconfirmed. One of those messages is probably faulty, so the search narrows to them.
    pub(super) fn after_close(self, in_flight: usize) -> Self {
        let (Self::Doubling { size } | Self::Halving { size, .. }) = self;
        if in_flight > 1 {
            return Self::Halving { candidates: in_flight, size };
        }
        // The only message in flight was the faulty one. Faulty messages often follow each other, so the next message
        // is sent alone. `size` is halved because, when many messages are faulty, smaller groups close fewer channels.
        Self::Halving { candidates: 1, size: size.div_ceil(2) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const WINDOW: usize = 2000;

    /// The cost of resending `WINDOW` messages, of which some may be faulty and make the broker close the channel.
    #[derive(Debug, Default)]
    struct Cost {
        groups: usize,
        closed_channels: usize,
        duplicates: usize,
        refused: Vec<usize>,
    }

    /// Resends `WINDOW` messages to a modelled broker; `is_guilty` says which are faulty. The broker enqueues the
    /// messages ahead of a faulty one, then closes the channel without confirming them.
    fn send_suspects(is_guilty: impl Fn(usize) -> bool) -> Cost {
        let mut suspects: VecDeque<usize> = (0..WINDOW).collect();
        let (mut window, mut cost) = (SuspectWindow::default(), Cost::default());
        while !suspects.is_empty() {
            let count = window.limit(WINDOW).min(suspects.len());
            cost.groups += 1;
            let Some(taken) = suspects.iter().take(count).position(|message| is_guilty(*message)) else {
                suspects.drain(..count);
                window = window.after_answers(count);
                continue;
            };
            cost.closed_channels += 1;
            cost.duplicates += taken;
            window = window.after_close(count);
            if count == 1 {
                cost.refused.extend(suspects.pop_front());
            }
        }
        cost
    }

    #[test]
    fn resending_2000_harmless_messages_takes_11_round_trips() {
        assert_eq!(send_suspects(|_| false).groups, 11);
    }

    #[test]
    fn one_faulty_message_is_found_in_few_round_trips_at_any_position() {
        for guilty in 0..WINDOW {
            let cost = send_suspects(|message| message == guilty);
            assert_eq!(cost.refused, [guilty]);
            assert!(cost.groups <= 27 && cost.closed_channels <= 11, "{guilty}: {cost:?}");
            assert!(cost.duplicates <= WINDOW, "{guilty}: {cost:?}");
        }
    }

    #[test]
    fn if_all_messages_are_faulty_each_closes_exactly_one_channel() {
        let cost = send_suspects(|_| true);
        assert_eq!((cost.refused.len(), cost.closed_channels, cost.duplicates), (WINDOW, WINDOW, 0));
    }

    #[test]
    fn short_runs_of_faulty_messages_close_at_most_two_channels_per_message() {
        let cost = send_suspects(|message| message % 23 >= 20);
        assert!(cost.closed_channels <= 2 * cost.refused.len(), "{cost:?}");
    }

    #[test]
    fn the_resend_limit_is_at_least_one_message() {
        assert_eq!(SuspectWindow::Doubling { size: 8 }.limit(1), 1);
    }
}
