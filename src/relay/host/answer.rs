//! The answer that stage 1 gives a caller for each of its events.

/// The result of [`Stage1::publish_now`](crate::Stage1::publish_now) for one event.
///
/// Only [`Answer::Published`] and [`Answer::AlreadyPublished`] guarantee that the broker has the event. Whatever the
/// answer is, the caller need not roll back or call again: a committed event stays in the outbox, and the relay sends
/// it when it is due, unless it is DEAD, EXPIRED or SKIPPED.
///
/// | Answer | What it means | What the caller should do |
/// |---|---|---|
/// | `Published`, `AlreadyPublished` | The broker has the event. | Nothing. |
/// | `BeingSent` | Another transaction has locked the event's row. | Nothing; the event is sent later. |
/// | `HeldBack` | An earlier event with the same key must go first. | Nothing; the event is sent later. |
/// | `NotDue` | The event is scheduled for a later time, or backing off. | Nothing; the event is sent then. |
/// | `Left` | Stage 1 was busy or too slow, or the broker or a queue had an outage. | Nothing; the relay sends it. |
/// | `Unknown` | The event was sent, but no confirm came. | Nothing; the event is sent again. |
/// | `Refused` | The event was rejected and is FAILED or DEAD. | Alert the operator; a queue or route may be missing. |
/// | `Finished` | The event is DEAD, EXPIRED or SKIPPED. | Alert the operator if that is unexpected. |
/// | `NotFound` | The outbox has no such event. | Check that the call follows the commit, and uses the right table. |
/// | `PublishedOrNotFound` | The row is missing, and `retention` is zero. | Nothing, if the call followed the commit. |
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The broker has confirmed the event. Its row is marked PUBLISHED right after this answer; if the process dies in
    /// between, the event is sent once more.
    Published,
    /// The event had been published before this call.
    AlreadyPublished,
    /// The broker or the event's route rejected the event, for the given reason. The event is FAILED or DEAD.
    Refused(String),
    /// The event was sent and no confirm came, for the given reason. It may have arrived, and will be sent again.
    Unknown(String),
    /// The event must wait, because an earlier event with the same ordering key has not been published yet. After
    /// this answer, stage 1 sends the key's waiting events in their order, also those that no call has named.
    ///
    /// Stage 1 sends no event of a type that no caller has handed to it, because it may not know that type's route. It
    /// also leaves the key to the relay at an event that has failed or is not due, in an outage, and when it is
    /// dropped.
    ///
    /// Events that are `min_age` old are due for the relay. Stage 1 leaves their key alone if they are 64 or more, or
    /// if one has such an unknown type. So a key that is written in batches of 64 or more can stay late. With a
    /// `min_age` of zero all events are that old, so give the relay a short `interval`.
    HeldBack,
    /// The event's `available_at` is in the future, because the event is scheduled or backing off.
    NotDue,
    /// The event's row is locked by a relay, by another caller's claim, or by some other transaction.
    BeingSent,
    /// The event will not be sent. The text is its status: DEAD, EXPIRED, SKIPPED, or one that outboxd does not know.
    Finished(String),
    /// The outbox holds no such event: its transaction is not committed, or was rolled back, or it was purged.
    NotFound,
    /// Stage 1 did not send the event, or not in time, for the given reason. The relay sends it.
    Left(String),
    /// The outbox has no row for the event, and `retention` is zero. With that setting, a row is deleted as soon as its
    /// event is published. So the event was either published already or never committed, and stage 1 cannot know which.
    PublishedOrNotFound,
}
