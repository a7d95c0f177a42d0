-- The earlier events of a row's key that may hold it back: the first that cannot be claimed now, and the first of all.
-- Parameters: those of `due`; $5 the row id.
-- Index: the partial one of keys. Locks: none.
with earlier as not materialized (
    select id, status = 'DEAD' or not {due} as blocks
    from {table}
    where (ordering_key collate "C") = (select ordering_key from {table} where id = $5)
        and status in ({holding})
        and id < $5
)
select
    (select id from earlier where blocks order by id limit 1)::bigint as blocker,
    (select id from earlier order by id limit 1)::bigint as head
