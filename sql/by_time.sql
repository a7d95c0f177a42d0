-- These statements list the rows that a filter of `operate::page` may match, from an index by time. That statement still
-- tests each row, so a list may have too many ids, but must not lack one.

-- name: published
-- Lists the rows that were published in a period, and the published rows without a time.
-- Index: the partial index on published_at. Locks: none.
-- $published_since float8: in seconds since 1970
-- $published_until float8: the same, or null
-- $ids_max int8
select {ids_unless_too_many}
from (
    (
        select id
        from {table}
        where published_at >= to_timestamp($published_since)
            and ($published_until is null or published_at <= to_timestamp($published_until + 1))
        order by published_at
    )
    union all
    (select id from {table} where published_at is null and coalesce(status = 'PUBLISHED', false) order by published_at)
    limit $ids_max
) as found

-- name: expired
-- Lists the rows that have expired lately or at all, and the expired rows without a time.
-- Index: the partial index of expired events. Locks: none.
-- $newer_than float8: in seconds before $began, or null
-- $began float8: in seconds since 1970
-- $ids_max int8
select {ids_unless_too_many}
from (
    (
        select id
        from {table}
        where status = 'EXPIRED'
            and available_at >= coalesce(to_timestamp($began) - make_interval(secs => $newer_than), '-infinity')
        order by available_at
    )
    union all
    (select id from {table} where status = 'EXPIRED' and available_at is null order by available_at)
    limit $ids_max
) as found

-- part: ids_unless_too_many
-- Yields the ids of the rows as one array, or null if the rows have reached their limit.
-- $ids_max int8
case when count(*) < $ids_max then coalesce(array_agg(id::bigint) filter (where id is not null), '{}') end as ids
