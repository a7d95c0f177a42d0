//! Opens the transaction of the next claim in advance.
//!
//! Claims are taken one after another, so their round trips limit the rate when the database is far away. While one
//! claim of a backlog locks its rows, a second session therefore runs the BEGIN of the next claim. This file locks no
//! rows.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::bounded;

use crate::outbox::pool::{Pool, PooledSession};

use super::batch::{ClaimScope, Purpose};
use super::queries;

/// A transaction that was opened in advance is rolled back if no claim uses it within this time. A claim also waits at
/// most this long for such a transaction to open. The time is short because an open transaction holds up migrations and
/// occupies a pooler's connection.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The next claim's BEGIN is sent in advance only if the round trip to the database is in this range. A shorter round
/// trip is not worth saving, and with a longer one the transaction would be rolled back as unused (after [`WAIT_MAX`])
/// before its claim starts.
const ROUND_TRIPS: Range<Duration> = Duration::from_millis(5)..Duration::from_millis(200);

/// Chooses the idle session for the claim that is about to start, and prefers one that has already sent BEGIN. During a
/// backlog on a distant database, also makes a second idle session send BEGIN for the following claim, which saves that
/// claim a round trip.
pub(super) fn prepare(pool: &mut Pool, scope: &ClaimScope) {
    pool.refresh();
    pool.idle.sort_by_key(|pooled| pooled.ahead.is_some());
    let Some((own, others)) = pool.idle.split_last_mut() else { return };

    let is_backlog = !matches!(
        scope,
        ClaimScope::Span { is_first: true, .. }
            | ClaimScope::DueTimes { .. }
            | ClaimScope::Heads(_)
            | ClaimScope::Events(_)
            | ClaimScope::HeldKeys { .. }
    );
    let next = others.last_mut().filter(|_| is_backlog && ROUND_TRIPS.contains(&own.session.round_trip));

    // Open this claim's transaction before the next claim's, because a pooler may have only one server connection to
    // give.
    if next.is_some() && own.ahead.is_none() {
        begin(own);
    }
    own.begun = own.ahead.take().and_then(|offer| offer.recv_timeout(WAIT_MAX).ok());
    if let (Some(next), Some(_)) = (next, own.begun) {
        begin(next);
    }
}

/// Opens a transaction on the session's thread, and rolls it back unless a claim takes it over within [`WAIT_MAX`].
/// Errors are ignored here: the claim then opens a transaction itself, and reports any error from that.
fn begin(pooled: &mut PooledSession) {
    let (offer, ahead) = bounded(0);
    let statements = Arc::clone(&pooled.statements);
    pooled.ahead = Some(ahead);
    pooled.session.start("opening a claim", move |client, prepared| {
        let begun = queries::begin(client, prepared, &statements, Purpose::Send, true);
        let is_taken_over = begun.is_ok_and(|begun| offer.send_timeout(begun, WAIT_MAX).is_ok());
        if !is_taken_over {
            let _ = client.batch_execute("rollback");
        }
        Ok(())
    });
}
