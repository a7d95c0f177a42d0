-- For each key, its first event that may hold the key back: one that is dead or has a due time. A recursive table expression.
-- Parameters: $5 at most so many keys.
-- Index: the one of such events; one step for each key, however many events the key has.
candidates as (
    (
        select (ordering_key collate "C") as key, id, 1 as number
        from {table}
        where ordering_key is not null
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
        order by (ordering_key collate "C"), id
        limit 1
    )
    union all
    select later.key, later.id, candidates.number + 1
    from candidates
    cross join lateral (
        select (ordering_key collate "C") as key, id
        from {table}
        where ordering_key is not null
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
            and (ordering_key collate "C") > candidates.key
        order by (ordering_key collate "C"), id
        limit 1
    ) as later
    where candidates.number < $5
)
