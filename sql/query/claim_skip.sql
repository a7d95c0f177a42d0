-- How far a walk may skip ahead after it has met only followers of held keys. Scans a bounded span of rows, and returns its
-- first due event that has no key or is the head of its key; its last row; and its length.
-- Parameters: those of `due` and `size`; $7 after this row; $8 how many rows to scan; $9 rows that claims pass over; $10 the
-- confirmed ones among them, which hold no key back.
-- Index: the one of unfinished rows, and the one on key and id. Locks: none. 20,000 followers take about 0.2 s.
with span as materialized (
    select id, ordering_key, id <> all ($9) and {due} as is_due
    from {table}
    where status in ('WAITING', 'FAILED')
        and id > $7
    order by id
    limit $8
)
select
    min(span.id) filter (
        where span.is_due
            and (
                span.ordering_key is null
                or not exists (
                    select
                    from {table} as earlier
                    where (earlier.ordering_key collate "C") = (span.ordering_key collate "C")
                        and earlier.ordering_key is not null
                        and earlier.status in ({holding})
                        and earlier.id < span.id
                        and earlier.id <> all ($10)
                )
            )
    )::bigint,
    max(span.id)::bigint,
    count(*)
from span
