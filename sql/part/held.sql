-- The keys whose first unfinished event is dead, backs off or is scheduled.
-- Parameters: those of `due`; $5 at most so many keys.
-- Index: that of `candidates`, and the one on key and id. Locks: none.
-- Only a hint: `claim_order` finds what it misses. It reads one page when nothing is held, and takes 90 ms for 5,000 keys.
with recursive {candidates}
select candidates.key::text
from candidates
join {table} as head using (id)
where (status = 'DEAD' or {state} in ('backing_off', 'scheduled'))
    and not exists (
        select
        from {table} as earlier
        where (earlier.ordering_key collate "C") = candidates.key
            and earlier.ordering_key is not null
            and earlier.status in ({holding})
            and earlier.id < candidates.id
    )
