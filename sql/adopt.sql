-- What `outboxd adopt` reads of an application's own outbox table.

-- name: columns
-- No rows unless it is a plain or a partitioned table. A domain counts as its base type.
-- $table text: its quoted name
select
    quote_ident(attname) as name,
    case
        when base.typcategory = 'S' then 'text'
        when base.typcategory = 'E' then 'enum'
        when base.typname in ('int2', 'int4', 'int8', 'numeric') then 'number'
        else base.typname::text
    end as kind,
    attnotnull or own.typnotnull as is_not_null,
    -- A partitioned table's unique index must also hold the partition key.
    exists (
        select
        from pg_index
        where indrelid = attrelid and indisunique and indpred is null and attnum = any (indkey)
            and indkey::int2[] <@ (attnum || partattrs::int2[])
    ) as is_unique,
    base.typcategory = 'N' and (attidentity <> '' or preset like 'nextval(%') as is_serial,
    preset !~* '^(null|false)(::.*)?$' as starts_set
from pg_attribute
join pg_class on pg_class.oid = attrelid and relkind in ('r', 'p')
join pg_type as own on own.oid = atttypid
join pg_type as base on base.oid = coalesce(nullif(own.typbasetype, 0), own.oid)
left join pg_partitioned_table on partrelid = attrelid
left join pg_attrdef on adrelid = attrelid and adnum = attnum
cross join coalesce(pg_get_expr(adbin, adrelid), own.typdefault, 'null') as preset
where attrelid = to_regclass($table) and attnum > 0 and not attisdropped
order by attnum

-- name: similar
-- A table that may be meant: one in another letter case or schema, or else any outbox.
-- $name text: without a schema
select nspname::text as schema, relname::text as name
from pg_class
join pg_namespace on pg_namespace.oid = relnamespace
where relkind in ('r', 'p') and not relispartition and (lower(relname) = lower($name) or relname ilike '%outbox%')
order by lower(relname) <> lower($name), relname like 'event_outbox%', 1, 2
limit 1

-- name: all_rows
-- Makes it an error if row security would hide rows from the count.
set local row_security = off

-- name: counts
-- The most frequent values of the columns that may mark a row as done. Each row also has the number of all pending rows.
-- Reads the whole table. Locks: none.
select
    left(array_to_string(array[{states}]::text[], ', ', 'null'), 80) as state,
    count(*),
    (sum(count(*) filter (where {pending})) over ())::int8 as pending
from {table}
group by 1
order by 2 desc
limit 30
