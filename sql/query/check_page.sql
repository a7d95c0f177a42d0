-- The next ids of events with these statuses.
-- Parameters: $1 the lowest id. Index: the partial one of these statuses. Locks: none.
select outbox.id::bigint
from {table} as outbox
where status in ({statuses}) and outbox.id >= $1
order by outbox.id
limit 1000
