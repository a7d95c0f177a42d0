//! Checks the invariants that must hold in every simulated run, whatever faults occur in it.

use std::collections::HashMap;

use crate::outbox::tests::rows::ModelStatus;
use crate::publisher::tests::broker;

use super::world::{SECOND, World};

/// A relay notices a lost claim within this time: one second between keep-alives, and a margin.
const NOTICED_WITHIN: u64 = 2 * SECOND;

/// Checks that an event is PUBLISHED only after a queue has taken it, that nacks alone never make an event DEAD, that
/// a lost claim sends nothing more, and that no event is sent after its deadline.
pub(super) fn after_each_step(world: &mut World) {
    for (id, event_type) in std::mem::take(&mut world.servers.rows.borrow_mut().dead) {
        assert_ne!(event_type, broker::FULL, "{id} became DEAD although the broker only nacked it");
    }
    let sent = std::mem::take(&mut world.servers.hub.borrow_mut().broker.sent);
    // A relay notices nothing while it asks for an exchange and opens a channel.
    let noticed_within = NOTICED_WITHIN + 8 * world.servers.hub.borrow().broker.round_trip;
    for (relay, event_id) in sent {
        let lost_at = world.servers.rows.borrow().lost_at.get(&(relay, event_id.parse().unwrap())).copied();
        // Exempt a relay that was frozen when or after it lost the claim. On waking, its channel workers may send the
        // messages that they already had, before the relay notices the loss.
        let lost_at = lost_at.filter(|at| world.relays[relay].frozen_until < *at);
        let late = lost_at.map_or(0, |at| world.now - at);
        assert!(late < noticed_within, "{event_id} is sent {late} us after its claim was lost");
        check_deadline(world, &event_id);
        world.repeats += u64::from(!world.sent.insert(event_id));
    }
    let published = std::mem::take(&mut world.servers.rows.borrow_mut().published);
    if published.is_empty() {
        return;
    }
    let (rows, hub) = (world.servers.rows.borrow(), world.servers.hub.borrow());
    for id in published {
        let event_id = rows.get(id).unwrap().event_id();
        assert!(hub.broker.has_received.contains(&event_id), "{id} is PUBLISHED, and no queue has it");
    }
}

/// Checks that an event which is sent now has not expired, as far as a relay's clock can tell. That clock may be a
/// tenth slow, and the time that is left is rounded up.
fn check_deadline(world: &World, event_id: &str) {
    let rows = world.servers.rows.borrow();
    let row = rows.get(event_id.parse().unwrap()).unwrap();
    let Some(expired_at) = row.expired_at else { return };
    let allowed = expired_at.saturating_sub(row.created_at) / 9 + 3 * SECOND / 1000;
    let overdue = world.now.saturating_sub(expired_at);
    assert!(overdue <= allowed, "{event_id} is sent {overdue} us after its deadline");
}

pub(super) fn at_the_end(world: &World) -> u64 {
    let (rows, hub) = (world.servers.rows.borrow(), world.servers.hub.borrow());
    let received: HashMap<&str, usize> =
        hub.broker.received.iter().enumerate().rev().map(|(position, id)| (id.as_str(), position)).collect();
    let kind = world.faults.kind;

    // Only committed events are received.
    for id in received.keys() {
        let id: i64 = id.parse().unwrap();
        assert!(world.writers.committed.contains(&id), "{id} was received and not committed");
    }
    for row in rows.rows.iter() {
        let is_here = received.contains_key(row.event_id().as_str());
        // No event is lost: an event that was not received has expired or was skipped.
        match row.status {
            ModelStatus::Published => assert!(is_here, "{row:?} is lost"),
            ModelStatus::Expired | ModelStatus::Skipped => {}
            _ => panic!("{row:?} is stuck"),
        }
        if !row.outside {
            assert!(
                row.status == ModelStatus::Published,
                "{row:?} was not published, although it should have been"
            );
        }
        // An event spends an attempt only when the broker rejected that very event. Events for the exchange `GONE` are
        // exempt: once the relay knows that this exchange is missing, it fails them without sending them.
        let refused = hub.broker.refused.get(&row.event_id()).copied().unwrap_or_default();
        let said_once_for_all = row.exchange == Some(broker::GONE);
        assert!(said_once_for_all || row.fail_count <= refused, "{row:?} was refused {refused} times");
        if !kind.has_guilty() {
            assert_eq!(row.fail_count, 0, "{row:?}");
        }
    }
    assert_eq!(rows.rows.len(), world.writers.committed.len());

    // An event that one relay found too old may arrive late, if the commit of EXPIRED is lost and another relay has a
    // higher `max_age`. If the relays differ in `max_age`, the check exempts every such event, even without a lost
    // commit.
    let has_mixed_max_age = world.relays.iter().any(|it| it.config.max_age != world.relays[0].config.max_age);
    let may_be_late = |id| has_mixed_max_age && rows.found_too_old.contains(&id);
    // All other events must reach the broker in the order of their ids, for each key. Duplicates do not count.
    let mut last: HashMap<&str, (usize, i64)> = HashMap::new();
    for row in rows.rows.iter().filter(|it| !it.outside && !may_be_late(it.id)) {
        let (Some(key), Some(position)) = (row.key, received.get(row.event_id().as_str())) else { continue };
        if let Some((before, id)) = last.insert(key, (*position, row.id)) {
            assert!(before < *position, "{} of key {key} was received before {id}", row.id);
        }
    }

    let copies = u64::try_from(hub.broker.received.len() - received.len()).unwrap();
    let has_lost_relay = world.relays.iter().any(|it| it.stays_away);
    let most = if kind.makes_no_duplicates() && !has_lost_relay { 0 } else { world.duplicates_max };
    assert!(copies <= most, "{copies} duplicates, but the faults explain at most {most}");
    copies
}
