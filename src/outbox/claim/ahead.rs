//! Claims are taken one after another, so far from the database their round trips limit the rate. While one claim of a
//! backlog locks its rows, another session therefore opens the transaction of the next.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::bounded;

use crate::outbox::pool::{Pool, PooledSession};

use super::batch::ClaimScope;
use super::queries::Hints;

/// How long such a transaction waits for its claim, and the claim for it. It holds up a migration, and a pooler's connection.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// Nearer than this it gains nothing. Further away the waits would run out.
const ROUND_TRIPS: Range<Duration> = Duration::from_millis(5)..Duration::from_millis(200);

/// Puts the session for a claim of `scope` on top, and has another one begin if more claims are likely to follow.
pub(super) fn prepare(pool: &mut Pool, scope: &ClaimScope) {
    pool.has_session();
    pool.idle.sort_by_key(|it| it.ahead.is_some());
    let Some((own, others)) = pool.idle.split_last_mut() else { return };
    let is_backlog = !matches!(scope, ClaimScope::Walk { fresh: true, .. } | ClaimScope::Events(_));
    let next = others.last_mut().filter(|_| is_backlog && ROUND_TRIPS.contains(&own.session.round_trip));
    // This claim's transaction comes first: a pooler may have only one connection to give.
    if next.is_some() && own.ahead.is_none() {
        begin(own);
    }
    own.begun = own.ahead.take().and_then(|it| it.recv_timeout(WAIT_MAX).ok());
    if let (Some(next), Some(_)) = (next, own.begun) {
        begin(next);
    }
}

/// Opens a transaction, and rolls it back unless it is taken over. After an error the claim begins anew, and reports its own.
fn begin(pooled: &mut PooledSession) {
    let (offer, ahead) = bounded(0);
    let statements = Arc::clone(&pooled.statements);
    pooled.ahead = Some(ahead);
    pooled.session.start("opening a claim", move |client| {
        if !Hints::begin(client, &statements, true, true)
            .is_ok_and(|hints| offer.send_timeout(hints, WAIT_MAX).is_ok())
        {
            let _ = client.batch_execute("rollback");
        }
        Ok(())
    });
}
