-- Locks the newest due rows that have no key or are the head of their key, so that new events pass an old backlog.
-- Parameters: those of `due` and `size`; $7 at most so many rows; $8 keys to leave out; $9 as `claim_walk`'s $10.
-- Index: the one of unfinished rows, backwards, and the one on key and id. Locks: as `claim_walk`.
-- Its work is bounded: it passes over at most 200,000 rows that are not due, and considers 5,000 that are.
select
    outbox.id::bigint,
    {size},
    ordering_key::text
from {table} as outbox
where status in ('WAITING', 'FAILED')
    and outbox.id >= (
        select min(id)
        from (
            select id
            from (
                select id, {due} as is_due
                from {table}
                where status in ('WAITING', 'FAILED')
                order by id desc
                limit 200000
            ) as newest
            where is_due
            limit 5000
        ) as considered
    )
    and outbox.id <> all ($9)
    and {due}
    and (
        ordering_key is null
        or (ordering_key collate "C") <> all ($8)
        and outbox.id = (
            select head.id
            from {table} as head
            -- With `=` the planner might go along an index of ids. The first row found is of this key anyway.
            where (head.ordering_key collate "C") >= (outbox.ordering_key collate "C")
                and head.ordering_key is not null
                and head.status in ({holding})
            order by (head.ordering_key collate "C"), head.id
            limit 1
        )
    )
order by outbox.id desc
limit $7
for no key update skip locked
