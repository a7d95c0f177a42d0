//! How many suspects may be unconfirmed at once. Pure.
//!
//! A suspect is a message that was in flight when a channel or a connection ended, or whose confirm never came. Most
//! suspects are innocent, so their window starts at one message and doubles with each round trip. When the broker closes
//! their channel, the guilty message is among those in flight, and half of them are sent at a time until one is left.
//! Both take a number of round trips that grows with the logarithm of the number of suspects.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuspectWindow {
    /// The window holds `size` messages, and grows by one for each answer.
    Doubling { size: usize },
    /// The next `among` suspects probably include a guilty one, so half of them are sent at a time. Afterwards the
    /// window doubles again, starting at `size`.
    Halving { among: usize, size: usize },
}

impl Default for SuspectWindow {
    fn default() -> Self {
        Self::Doubling { size: 1 }
    }
}

impl SuspectWindow {
    /// The most unconfirmed suspects. It is at most half of an `ordinary` window, so that all the halves together repeat
    /// no more messages than one window holds.
    pub(super) fn limit(self, ordinary: usize) -> usize {
        let wanted = match self {
            Self::Doubling { size } => size,
            Self::Halving { among, .. } => among.div_ceil(2),
        };
        wanted.min(ordinary / 2).max(1)
    }

    /// The window after the broker has acked or nacked so many suspects.
    pub(super) fn after_answers(self, count: usize) -> Self {
        match self {
            Self::Doubling { size } => Self::Doubling { size: size.saturating_add(count) },
            Self::Halving { among, size } if among > count => Self::Halving { among: among - count, size },
            // All of them have passed, so none was guilty.
            Self::Halving { size, .. } => Self::Doubling { size },
        }
    }

    /// The window after the broker has closed the channel with so many suspects in flight.
    pub(super) fn after_close(self, in_flight: usize) -> Self {
        let (Self::Doubling { size } | Self::Halving { size, .. }) = self;
        if in_flight > 1 {
            return Self::Halving { among: in_flight, size };
        }
        // The guilty message is found. Guilty messages often come in runs, so the next one goes alone. Where many are
        // guilty, smaller groups find them with fewer closed channels.
        Self::Halving { among: 1, size: size.div_ceil(2) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const WINDOW: usize = 2000;

    /// What it cost to send a window of suspects.
    #[derive(Debug, Default)]
    struct Cost {
        groups: usize,
        closed_channels: usize,
        duplicates: usize,
        refused: Vec<usize>,
    }

    /// The broker takes the messages before a guilty one, and closes the channel without confirming them.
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
    fn innocent_suspects_take_a_round_trip_for_each_doubling() {
        assert_eq!(send_suspects(|_| false).groups, 11);
    }

    #[test]
    fn one_guilty_message_is_found_in_few_round_trips_wherever_it_stands() {
        for guilty in 0..WINDOW {
            let cost = send_suspects(|message| message == guilty);
            assert_eq!(cost.refused, [guilty]);
            assert!(cost.groups <= 27 && cost.closed_channels <= 11, "{guilty}: {cost:?}");
            assert!(cost.duplicates <= WINDOW, "{guilty}: {cost:?}");
        }
    }

    #[test]
    fn where_all_are_guilty_each_closes_one_channel() {
        let cost = send_suspects(|_| true);
        assert_eq!((cost.refused.len(), cost.closed_channels, cost.duplicates), (WINDOW, WINDOW, 0));
    }

    #[test]
    fn short_runs_of_guilty_messages_close_few_channels() {
        let cost = send_suspects(|message| message % 23 >= 20);
        assert!(cost.closed_channels <= 2 * cost.refused.len(), "{cost:?}");
    }

    #[test]
    fn a_window_of_one_still_sends() {
        assert_eq!(SuspectWindow::Doubling { size: 8 }.limit(1), 1);
    }
}
