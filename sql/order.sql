-- With these statements a claim keeps the events of each key in order.

-- part: has_key
-- True if a row has an ordering key. An empty key counts as none, because many languages write an unset string that way.
-- The indexes on key and id can serve this condition. `event::real_key` has the same rule.
((ordering_key collate "C") > '' and ordering_key is not null)

-- part: real_key
-- Yields a row's ordering key if the row meets `has_key`, and otherwise null.
(case when {has_key} then ordering_key end collate "C")

-- part: of_key
-- True if a row has the given ordering key. indexes.sql says why this is not written with `=`.
(ordering_key collate "C") between {column} and {column} and ordering_key is not null

-- part: key_order
-- Sorts rows in the order of the index on key and id.
order by (ordering_key collate "C"), id

-- part: head_of
-- Finds the head of the given key, which is the key's first event that is unfinished or DEAD. A DEAD event does not
-- count if on_dead is "skip". {holding} stands for the statuses that count.
from {table} as head where {of_key {column}} and status in ({holding}) {key_order} limit 1

-- name: unfinished
-- Lists the first unfinished or DEAD events of each claimed ordering key, in id order. For each key, the list has at
-- most one event more than the claim has locked.
-- Index: the partial index on key and id. Locks: none.
-- $keys text[]
-- $locked int8[]: for each key, how many of its rows the claim has locked
-- $confirmed int8[]: rows that the broker has confirmed but that are not PUBLISHED yet. They do not block their key
--
-- This must be a separate statement that runs after the locks are taken. Under READ COMMITTED it then sees what other
-- relays have committed meanwhile, which the locking statement does not. A listed event that the claim has not locked
-- is locked by another claim, not due, or DEAD, so the later events of its key must not be sent.
-- For 500 keys the statement reads 2,500 pages of the index in 9 ms.
select
    claimed.number,
    unfinished.id::bigint
from unnest($keys, $locked) with ordinality as claimed (key, locked, number)
cross join lateral (
    select id
    from {table} as outbox
    where {of_key claimed.key}
        and status in ({holding})
        and (id is not null or not {loose_ids})
        and id not in (select unnest($confirmed))
    {key_order}
    limit claimed.locked + 1
) as unfinished
