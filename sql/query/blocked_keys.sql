-- The events that block their keys: dead ones and those that back off, then scheduled ones, the longest blocked first.
-- Parameters: those of `due`; $5 how many candidates and how many refused events to look at; $6 how many events to return;
-- $7 how many events to count behind each.
-- Index: the one of refused events, so that many scheduled events cannot hide them; that of `candidates`; the one of keys.
-- Locks: none. Returns at least one row.
with recursive {candidates},
refused as materialized (
    select (ordering_key collate "C") as key
    from {table}
    where status in ('FAILED', 'DEAD')
    order by id
    limit $5
),
unfinished as not materialized (
    select
        id,
        (ordering_key collate "C") as key,
        status,
        {state} as state,
        last_error is not null as has_error,
        coalesce(last_retried_at, created_at) as since
    from {table}
    where status in ({holding})
),
blocked as materialized (
    select head.*
    from (select key from refused union select key from candidates) as keys
    cross join lateral (select * from unfinished where key = keys.key order by id limit 1) as head
    where case
        when head.status = 'DEAD' then true
        when head.state not in ('backing_off', 'scheduled') then false
        -- An event that `retry` has scheduled only waits for its turn.
        when head.status = 'FAILED' then head.state = 'backing_off' or not head.has_error
        else exists (select from unfinished where key = head.key and id > head.id)
    end
)
select
    totals.more,
    totals.blocked,
    head.id::bigint,
    {age head.since} as age,
    (select count(*) from (select from unfinished where key = head.key and id > head.id limit $7) as behind) as depth
from (
    select
        (select count(*) >= $5 from refused) or (select count(*) >= $5 from candidates) as more,
        (select count(*) from blocked) as blocked
) as totals
left join (select * from blocked order by status = 'WAITING', since, id limit $6) as head on true
order by head.status = 'WAITING', head.since, head.id
