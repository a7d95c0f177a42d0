-- Locks the due rows among some events, by their event ids, as `claim_walk` does along the table: for an application that
-- wants to have published at once what it just committed.
-- Parameters: those of the parts; $7 the event ids.
-- Index: the unique one on event_id, which a varchar finds whether the column is text, varchar or char(n); a text reads all of
-- a table with char(n). Locks: as `claim_walk`.
select
    id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
    ordering_key, headers, exchange, routing_key, available_at, last_error,
    {size} as bytes
from {table}
where event_id = any($7::varchar[])
    and status in ('WAITING', 'FAILED')
    -- `id is not null` could draw the planner to an index of ids.
    and num_nulls(id) = 0
    and {due}
for no key update skip locked
