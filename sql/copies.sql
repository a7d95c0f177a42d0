-- These statements look for forgotten events in copies of the outbox. A copy is an outbox of the same name in another
-- schema, as a migration leaves it that has run for each tenant. There may be thousands.

-- name: has_copies
-- Returns whether there is any copy.
-- Reads the catalog only.
select exists (select from pg_class where {is_other_outbox})

-- name: suspects
-- Lists the copies that may hold forgotten events. A copy that the role can read is listed unless it has no page.
-- Of any other copy only the statistics are visible. It is listed if it has rows, but nobody has changed one, or polls
-- it. So the outbox of another service, which has its own relay, is left out. Each poll scans a partial index. So does
-- a person who looks at the table, about seven times for one `outboxd status`, which must not end the alert.
-- Locks: each readable copy in turn, in ACCESS SHARE mode and only while its size is read.
select nspname::text as schema, is_readable
from pg_class
join pg_namespace on pg_namespace.oid = relnamespace
cross join lateral (
    select has_schema_privilege(relnamespace, 'usage')
        and has_table_privilege(pg_class.oid, 'select')
        and not row_security_active(pg_class.oid)
        and exists (select from pg_attribute where attrelid = pg_class.oid and attname = 'available_at') as is_readable
    offset 0
) as access
where {is_other_outbox}
    and not relispartition
    and case
        when is_readable then relkind = 'p' or pg_relation_size(pg_class.oid) > 0
        else pg_stat_get_live_tuples(pg_class.oid) > 0
            and pg_stat_get_tuples_updated(pg_class.oid) + pg_stat_get_tuples_deleted(pg_class.oid) = 0
            and not exists (
                select
                from pg_index
                where indrelid = pg_class.oid and indpred is not null and pg_stat_get_numscans(indexrelid) >= 100
            )
    end
order by nspname

-- name: has_late
-- Returns whether an event of the copy {table} has been due for over {milliseconds}. An event that no relay has tried is
-- WAITING. The statement is sent for many copies in one round trip.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select exists (
    select
    from (select created_at, available_at from {table} where status = 'WAITING' order by id limit 1000) as oldest
    where greatest(created_at, available_at) < statement_timestamp() - {milliseconds} * interval '1 millisecond'
)
