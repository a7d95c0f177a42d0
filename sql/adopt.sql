-- `outboxd adopt` uses these statements to examine an application's own outbox table.

-- name: columns
-- Describes each column of the table. Returns no rows unless the table is a plain or a partitioned one. A domain counts
-- as its base type.
-- $table text: the table's quoted name
select
    quote_ident(attname) as name,
    case
        when base.typcategory = 'S' then 'text'
        when base.typcategory = 'E' then 'enum'
        when base.typname in ('int2', 'int4', 'int8', 'numeric') then 'number'
        else base.typname::text
    end as kind,
    attnotnull or own.typnotnull as is_not_null,
    -- A partitioned table's unique index must also include the partition key, so those columns are allowed too.
    exists (
        select
        from pg_index
        where indrelid = attrelid and indisunique and indpred is null and attnum = any (indkey)
            and indkey::int2[] <@ (attnum || partattrs::int2[])
    ) as is_unique,
    -- Names the other columns of the narrowest unique index that has this column. Columns in INCLUDE do not count.
    array(
        select quote_ident(other.attname)
        from pg_attribute as other
        where other.attrelid = pg_class.oid and other.attnum <> pg_attribute.attnum and other.attnum in (
            select unnest(key_columns)
            from (
                select key_columns
                from pg_index
                cross join lateral (select (indkey::int2[])[0:indnkeyatts - 1] as key_columns) as keys
                where indrelid = pg_class.oid and indisunique and indpred is null and pg_attribute.attnum = any (key_columns)
                order by indnkeyatts, indexrelid
                limit 1
            ) as narrowest
        )
    ) as unique_with,
    base.typcategory = 'N' and (attidentity <> '' or preset like 'nextval(%') as is_serial,
    preset !~* '^(null|false)(::.*)?$' as starts_set,
    preset = 'clock_timestamp()' as has_clock_default,
    coalesce(
        replace(substring(preset from '^''((?:[^'']|'''')*)''::[^'']+$'), '''''', ''''),
        substring(preset from '^[0-9]+$')
    ) as default_value,
    -- Collects the values that the schema mentions for the column: an enum's labels, and the constants with which a
    -- partial index or a CHECK compares the column by `=` or `in`.
    -- Shorter conditions come first, so that the first value is likely to be the one that means "pending". An
    -- application's index on its pending rows usually names only that value.
    array(
        select coalesce(replace(constant[1], '''''', ''''), constant[2])
        from (
            select false, pg_get_expr(indpred, indrelid, true) from pg_index where indrelid = attrelid
            union all
            select true, pg_get_expr(conbin, conrelid, true) from pg_constraint where conrelid = attrelid or contypid = own.oid
        ) as conditions (is_check, condition)
        cross join regexp_split_to_table(condition, ' (AND|OR) ') with ordinality as terms (term, term_number)
        cross join regexp_matches(substring(term from ' = (.*)'), '''((?:[^'']|'''')*)''|[[:<:]]([0-9]+)[[:>:]]', 'g')
            with ordinality as constants (constant, constant_number)
        where split_part(split_part(ltrim(term, '('), ' = ', 1), '::', 1) in (quote_ident(attname), 'VALUE')
        order by is_check, length(condition), condition, term_number, constant_number
    ) || array(select enumlabel::text from pg_enum where enumtypid = base.oid order by enumsortorder) as declared_values,
    cached_sequence,
    has_blocks
from pg_attribute
join pg_class on pg_class.oid = attrelid and relkind in ('r', 'p')
join pg_type as own on own.oid = atttypid
join pg_type as base on base.oid = coalesce(nullif(own.typbasetype, 0), own.oid)
left join pg_partitioned_table on partrelid = attrelid
left join pg_attrdef on adrelid = attrelid and adnum = attnum
cross join coalesce(pg_get_expr(adbin, adrelid), own.typdefault, 'null') as preset
cross join lateral (
    select
        min(seqrelid::regclass::text) filter (where seqcache > 1) as cached_sequence,
        bool_or(seqincrement > 1) is true as has_blocks
    from pg_sequence
    where seqrelid in (
        select refobjid from pg_depend where classid = pg_attrdef.tableoid and objid = pg_attrdef.oid
        union all
        select objid from pg_depend where refobjid = attrelid and refobjsubid = attnum and deptype = 'i'
    )
) as sequences
where attrelid = to_regclass($table) and attnum > 0 and not attisdropped
order by attnum

-- name: similar
-- Suggests a table for a name that was not found. A table with that name in another letter case or schema is preferred.
-- Otherwise any table with "outbox" in its name is returned.
-- $name text: the table's name without its schema
select nspname::text as schema, relname::text as name
from pg_class
join pg_namespace on pg_namespace.oid = relnamespace
where relkind in ('r', 'p') and not relispartition and (lower(relname) = lower($name) or relname ilike '%outbox%')
order by lower(relname) <> lower($name), relname like 'event_outbox%', 1, 2
limit 1

-- name: limits
-- Adjusts the transaction after `session::begin`. With row_security off, a query fails if a policy would hide rows.
set local row_security = off;
set local jit = off;
set local statement_timeout = {milliseconds}

-- name: sample
-- Returns a sample of the rows that may be pending, and a sample of the other rows. The statement reads the whole table
-- if few rows are pending.
-- Locks: none.
-- $pending_max int8: the size of the sample of pending rows
-- $done_max int8: the size of the sample of other rows
(select true as is_pending, array[{values}]::text[] as texts from {table} where {pending} limit $pending_max)
union all
(select false, array[{values}]::text[] from {table} where ({pending}) is not true limit $done_max)

-- name: large_objects
-- Returns each given number that is the oid of a large object. This needs no privilege on the objects.
-- $numbers oid[]: the payloads that look like an oid
select oid::text as number from pg_largeobject_metadata where oid = any ($numbers)

-- name: counts
-- Counts the most frequent values of the columns that may mark a row as done. Each result row also has the total number
-- of pending rows. The values of the oldest row come first, judged by {row_time}, which grows with time.
-- `examples` has one value of each column that was null throughout the sample, and then the greatest length of each text
-- column. It is the same in each result row.
-- The statement reads the whole table. Locks: none.
select texts, count, pending, examples
from (
    select
        array[{values}]::text[] as texts,
        count(*),
        (sum(count(*) filter (where {pending})) over ())::int8 as pending,
        array[{examples}]::text[] as examples,
        min({row_time}) as oldest
    from {table}
    group by 1
    order by 2 desc
    limit 30
) as frequent
order by oldest

-- name: log_readers
-- Names the logical replication slots of this database, and the publications that have one of the tables or of their
-- partitions. A program such as Debezium reads rows through them, and leaves no mark in the table. Locks: none.
-- $tables text[]: the tables' quoted names
-- $names_max int8
with family as (
    select root as member from unnest($tables::regclass[]) as root
    union
    select relid from unnest($tables::regclass[]) as root cross join pg_partition_tree(root)
)
select 'the logical replication slot ' || quote_ident(slot_name) as reader
from pg_replication_slots
where slot_type = 'logical' and database = current_database()
union
select 'the publication ' || quote_ident(pubname)
from pg_publication
cross join pg_get_publication_tables(pubname) as published
where published.relid in (select member from family)
order by reader
limit $names_max
