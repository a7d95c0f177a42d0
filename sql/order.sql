-- The statements with which a claim keeps the events of each key in order.

-- part: of_key
-- True if a row has the given key. Together with `key_order`, this spelling leaves the planner only the index on key
-- and id. With `=`, the planner might scan an index on id, and so read the whole backlog for each key.
(ordering_key collate "C") between {column} and {column} and ordering_key is not null

-- part: key_order
-- Sorts rows in the order of the index on key and id.
order by (ordering_key collate "C"), id

-- part: head_of
-- Finds the head of the given key, which is the key's first unfinished event.
from {table} as head where {of_key {column}} and status in ({holding}) {key_order} limit 1

-- name: unfinished
-- Lists the first unfinished events of each claimed key in id order: as many as the claim has locked, plus one.
-- Index: the partial index on key and id. Locks: none.
-- $keys text[]
-- $locked int8[]: for each key, how many of its rows the claim has locked
-- $confirmed int8[]: rows that are confirmed but not marked yet. They do not block their key
--
-- This must be a separate statement that runs after the locks are taken. Under READ COMMITTED it then sees what other
-- relays have committed meanwhile, which the locking statement does not. A listed event that the claim has not locked is
-- locked by another claim, not due, or DEAD, so the later events of its key must not be sent.
-- For 500 keys the statement reads 2,500 pages of the index in 9 ms.
select
    claimed.number,
    unfinished.id::bigint
from unnest($keys, $locked) with ordinality as claimed (key, locked, number)
cross join lateral (
    select id
    from {table}
    where {of_key claimed.key}
        and status in ({holding})
        and (id is not null or not {loose_ids})
        and id <> all ($confirmed)
    {key_order}
    limit claimed.locked + 1
) as unfinished

-- name: may_hold
-- Returns whether any key may be blocked. The first claim of a walk sends this together with `claim::begin`.
-- Index: the partial index on events that may block their key, of which one entry is read. Locks: none.
--
-- Most tables have no blocked key, and `held_keys` costs more to plan than the rest of a small claim takes.
select exists (
    select
    from {table}
    where ordering_key is not null
        and status in ({holding})
        and (status = 'DEAD' or available_at is not null)
) as may_hold

-- name: held_keys
-- Lists the keys that are blocked for a while. A walk leaves these keys out, so it does not lock their waiting events.
-- Index and locks: as in the part `held`.
select convert_to(key, {wire}) from (
{held}
) as keys

-- name: skip_ahead
-- Finds how far a walk may skip ahead after it has met only events of blocked keys. Scans a bounded span of rows, and
-- returns the span's first due event that has no key or is the head of its key, the span's last row, and its length.
-- Index: the partial index on the ids of unfinished rows, and the partial index on key and id. Locks: none.
-- Scanning 20,000 events of blocked keys takes about 0.2 s.
-- $after int8: a row id
-- $span int8: how many rows to scan
-- $skipped int8[]: rows that claims leave out
-- $confirmed int8[]: the confirmed rows among $skipped, which do not block their key
with span as materialized (
    select id, ordering_key, id <> all ($skipped) and {due} as is_due
    from {table}
    where status in ('WAITING', 'FAILED')
        and id > $after
    order by id
    limit $span
)
select
    min(span.id) filter (
        where span.is_due
            and (
                span.ordering_key is null
                or span.id = (
                    select id
                    from {table} as head
                    where {of_key span.ordering_key} and status in ({holding}) and id <> all ($confirmed)
                    {key_order}
                    limit 1
                )
            )
    )::bigint as head,
    max(span.id)::bigint as last,
    count(*) as length
from span
