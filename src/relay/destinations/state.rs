//! The state of one destination, and the probe that is running for it. This file does no I/O; it only reads the clock.
//!
//! ```text
//!                   ┌── a probe is answered, in any state ──► Confirming
//!                   │
//! Untried ──────────┼── a probe times out, while its connection confirms other messages ──► Silent
//! PossiblySilent ───┤                                                                         ▲
//!                   └── a probe times out, and its connection confirms nothing ──► Undecided ─┘
//! ```
//!
//! A timeout on an ordinary channel leads to `PossiblySilent`. A destination is `Untried` again once the relay forgets
//! it: after an answer in its group, after a long time without a probe, or to make room. A new timeout also makes the
//! relay forget the destinations that were `Confirming`.

use std::time::{Duration, Instant};

use crate::clock;
use crate::event::last_error::MissingConfirm;
use crate::event::{Outcome, Version};
use crate::publisher::JobId;

use super::destination::Addresses;

/// What the relay knows about whether a destination confirms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) enum State {
    /// Nothing is known. This is also the state of every destination that the relay does not track.
    Untried,
    /// A message for the destination has timed out on an ordinary channel. The cause may have been the network.
    PossiblySilent,
    /// A probe has timed out on a connection that confirmed nothing, so the fault lies with the queue or with the node.
    Undecided,
    /// A probe has timed out while its connection confirmed other messages, so the fault lies with the queue.
    Silent,
    /// The broker has answered a probe, so the destination's events are sent as usual.
    Confirming,
}

/// The relay's record of one destination that it tracks.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) group: String,
    pub(super) addresses: Addresses,
    state: State,
    /// The time of the last evidence for `state`.
    pub(super) since: Instant,
    probe: Option<Probe>,
    /// True if the last probe was lost with its connection.
    pub(super) has_lost_probe: bool,
}

/// An event whose message is in flight on a channel of its own.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) job: JobId,
    pub(super) version: Version,
    /// The probe's claim waits for the outcome until this moment. The value is `None` once the claim has stopped
    /// waiting.
    pub(super) awaited_until: Option<Instant>,
    /// An estimate of the moment at which the probe times out. It only serves to recognise a probe that was cut short.
    pub(super) overdue_at: Instant,
}

impl Entry {
    pub(super) fn new(group: String, addresses: Addresses) -> Self {
        Self {
            group,
            addresses,
            state: State::Untried,
            since: clock::now(),
            probe: None,
            has_lost_probe: false,
        }
    }

    /// Moves to `PossiblySilent`, unless a probe is about to tell more, or has already shown more.
    pub(super) fn mark_possibly_silent(&mut self) {
        self.has_lost_probe = false;
        if self.probe.is_none() && !self.has_failed_probe() {
            self.state = State::PossiblySilent;
            self.since = clock::now();
        }
    }

    pub(super) fn begin_probe(&mut self, probe: Probe) {
        debug_assert!(self.probe.is_none(), "a destination has one probe at a time");
        debug_assert!(self.state != State::Confirming, "a destination that confirms needs no probe");
        self.probe = Some(probe);
    }

    /// Lets the probe's claim go on. The state stays as it is, because a short wait is no evidence of silence.
    pub(super) fn stop_waiting(&mut self) {
        debug_assert!(self.probe.is_some(), "a claim waits only for a running probe");
        self.probe.iter_mut().for_each(|probe| {
            // Opening the probe's channel may have kept the claim waiting for longer than planned. The probe's timeout
            // begins once the channel is open, so its end moves by that extra time.
            probe.overdue_at += probe.awaited_until.take().map_or(Duration::ZERO, clock::since);
        });
    }

    /// Ends the probe, and moves to the state that its outcome shows.
    pub(super) fn end_probe(&mut self, outcome: &Outcome) -> Option<Probe> {
        debug_assert!(self.probe.is_some(), "a probe ends once");
        self.has_lost_probe = matches!(
            outcome.missing_confirm(),
            Some(MissingConfirm::ConnectionLost(_) | MissingConfirm::LostDuringAlarm(_))
        );

        let was_cut_short = self.probe.as_ref().is_some_and(|probe| clock::now() < probe.overdue_at);
        let shown = match (outcome, outcome.missing_confirm()) {
            (_, Some(MissingConfirm::Overdue)) => Some(State::Silent),
            (Outcome::Unknown { .. }, _) if self.state == State::Silent => Some(State::Silent),
            // The timeout of an older probe has reset the connection, which says nothing about this destination. Its
            // idle time keeps growing, and `has_room_for_probe` favours a destination that has been idle for long.
            (_, Some(MissingConfirm::NothingConfirmed))
                if self.state == State::Undecided && was_cut_short =>
            {
                None
            }
            (_, Some(MissingConfirm::NothingConfirmed)) => Some(State::Undecided),
            (Outcome::Confirmed(_) | Outcome::Refused(..) | Outcome::Nacked { .. }, _) => {
                Some(State::Confirming)
            }
            // The probe was not sent, or its connection ended for another reason.
            (Outcome::Unknown { .. } | Outcome::Expired | Outcome::Unsent | Outcome::Invalid(_), _) => None,
        };
        if let Some(state) = shown {
            self.state = state;
            self.since = clock::now();
        }
        self.probe.take()
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    pub(super) fn probe(&self) -> Option<&Probe> {
        self.probe.as_ref()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.probe.as_ref().is_some_and(|probe| probe.awaited_until.is_some())
    }

    pub(super) fn has_failed_probe(&self) -> bool {
        matches!(self.state, State::Undecided | State::Silent)
    }

    /// Returns whether the destination suggests that queues are silent now. A possibly silent one counts only while it
    /// is being probed, because another relay may have sent the destination's last event.
    pub(super) fn is_alarming(&self) -> bool {
        self.has_failed_probe() || (self.state == State::PossiblySilent && self.probe.is_some())
    }

    /// Returns whether a probe has failed, or is still running although its claim has stopped waiting.
    pub(super) fn is_unanswered(&self) -> bool {
        self.has_failed_probe() || (self.probe.is_some() && !self.is_awaited())
    }

    /// Returns for how long nothing has been learned about the destination, or zero while a probe is running.
    pub(super) fn idle_time(&self) -> Duration {
        if self.probe.is_some() { Duration::ZERO } else { clock::since(self.since) }
    }
}
