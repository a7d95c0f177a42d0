-- Marks events as expired: their time passed before they were sent. The time of it goes into available_at, from which
-- retention counts: an event that expired long before anyone saw it must not be purged unseen.
-- Parameters, one entry per event: $1 ids, $4 reasons.
-- Returns whether each row is so now, as `settle_published`.
-- Index: primary key. Locks: the rows, held by the claim already.
update {table} as outbox
set status = 'EXPIRED',
    available_at = clock_timestamp(),
    last_error = settled.reason
from unnest($1, $4) as settled (id, reason)
where outbox.id = settled.id
    and outbox.status in ('WAITING', 'FAILED')
    and not {twin}
returning coalesce(outbox.status = 'EXPIRED', false)
