-- What a claim asks to keep the events of each key in order.

-- part: of_key
-- Whether a row has this key. Together with `key_order` it leaves the planner only the index on key and id. With `=` it
-- might go along an index of ids, through the whole backlog for each key.
(ordering_key collate "C") between {column} and {column} and ordering_key is not null

-- part: key_order
-- The order of that index.
order by (ordering_key collate "C"), id

-- part: head_of
-- The first unfinished event of this key.
from {table} as head where {of_key {column}} and status in ({holding}) {key_order} limit 1

-- name: unfinished
-- The first unfinished events of each claimed key, in id order: as many as are locked by the claim, and one more.
-- Index: the one on key and id of unfinished rows. Locks: none.
-- $keys text[]
-- $locked int8[]: for each key, how many of its rows the claim has locked
-- $confirmed int8[]: rows that are confirmed but not marked yet. They hold no key back
--
-- A statement of its own, after the locks: under READ COMMITTED it sees what other relays committed until then, which
-- the statement that took the locks does not. Whatever is in this list and not locked by the claim is in other hands,
-- or not due, or dead: its followers are not to be sent. For 500 keys it reads 2,500 pages of the index in 9 ms.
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
-- Whether any key may be held back: goes to the server with `claim::begin`, for a claim that begins a walk.
-- Index: the one of unfinished events that may hold their key back, of which it reads one entry. Locks: none.
--
-- Most tables have none, and `held_keys` costs more to plan than the rest of a small claim takes.
select exists (
    select
    from {table}
    where ordering_key is not null
        and status in ({holding})
        and (status = 'DEAD' or available_at is not null)
) as may_hold

-- name: held_keys
-- The keys that are held back for a while. A walk leaves them out, and so does not pay for the events that wait in them.
-- Index and locks: those of the part.
select convert_to(key, {wire}) from (
{held}
) as keys

-- name: skip_ahead
-- How far a walk may skip ahead after it has met only followers of held keys. Scans a bounded span of rows, and returns its
-- first due event that has no key or is the head of its key; its last row; and its length.
-- Index: the one of unfinished rows, and the one on key and id. Locks: none. 20,000 followers take about 0.2 s.
-- $after int8: a row id
-- $span int8: how many rows to scan
-- $skipped int8[]: rows that claims leave out
-- $confirmed int8[]: those among them that hold no key back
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
