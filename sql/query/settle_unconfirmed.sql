-- Notes on events that they were sent without learning whether they arrived. Status and count stay.
-- Parameters, one entry per event: $1 ids, $3 back-offs in seconds (null: due at once), $4 notes.
-- Returns whether each row says so now: how often, which stands before the first colon. A trigger may cut the rest.
-- Index: primary key. Locks: the rows, held by the claim already.
update {table} as outbox
set available_at = coalesce(
        clock_timestamp() + make_interval(secs => settled.backoff * (0.5 + random() / 2)),
        outbox.available_at
    ),
    last_retried_at = clock_timestamp(),
    last_error = settled.note
from unnest($1, $3, $4) as settled (id, backoff, note)
where outbox.id = settled.id
    and outbox.status in ('WAITING', 'FAILED')
returning coalesce(split_part(outbox.last_error collate "C", ':', 1) = split_part(settled.note, ':', 1), false)
