-- These statements look up the table's columns, indexes and functions in the catalog.

-- part: has_had_entries
-- True if the B-tree `index` has ever had an entry, because until then it has one page. For a role that may not ask
-- for a size, the code replaces this part with `true`. A CASE would not do, because the server checks the privilege for
-- each function of a statement.
pg_relation_size(index) > current_setting('block_size')::integer

-- name: columns
-- Describes each column of the table, and returns no rows if the table does not exist. A domain counts as its base
-- type.
-- Reads the catalog only. Locks: ACCESS SHARE on the table, to print expressions, so the statement waits behind DDL.
-- Each `offset 0` makes the server look a type up by its index. A join would scan pg_type twice for each column.
-- $table text: the table's quoted name
select
    attname::text as name,
    format_type(type.oid, null) as kind,
    format_type(atttypid, atttypmod) as declared,
    concat(format_type(type.oid, base.typmod), ' collate ' || nullif(attcollation, 0)::regcollation) as base,
    -- holds_words is true for a text or enum type. A domain over an enum is left out, because it cannot be compared
    -- with a literal.
    type.typcategory = 'S' or (type.typtype = 'e' and type.oid = atttypid) as holds_words,
    type.typtype = 'e' or type.oid <> atttypid as is_restricted,
    case when type.oid in ('varchar'::regtype, 'bpchar'::regtype) and base.typmod > 4 then base.typmod - 4 end as length,
    case when type.oid in ('timestamp'::regtype, 'timestamptz'::regtype) then nullif(base.typmod, -1) end as precision,
    attnotnull as is_not_null,
    attname = 'id' and exists (
        select
        from pg_index
        where indrelid = attrelid and indisunique and indisvalid and indnkeyatts = 1 and indkey[0] = attnum and indpred is null
    ) as is_unique,
    (
        select min(oid::regclass::text)
        from pg_inherits
        join pg_class on oid = inhrelid
        where attname = 'id' and inhparent = attrelid and not relispartition
    ) as child,
    attname = 'id' and exists (
        select
        from pg_index
        where indrelid = attrelid and indisvalid and indkey[0] = attnum and indpred is null
            and pg_index_column_has_property(indexrelid, 1, 'orderable')
        -- Without this clause, the server would test every index of the database.
        offset 0
    ) or attname = 'id' and (
        -- Each partition may have an index of its own instead, as pg_partman's template gives it.
        select bool_and(exists (
            select
            from pg_index
            where indrelid = inhrelid and indisunique and indisvalid and indpred is null
                and indkey[0] = (select own.attnum from pg_attribute as own where own.attrelid = inhrelid and own.attname = 'id')
        ))
        from pg_inherits
        where inhparent = attrelid
    ) is true as is_first_in_index,
    attname = 'id' and exists (
        select from pg_index where indrelid = attrelid and indpred is null and attnum = any(indkey[1:indnkeyatts - 1])
    ) as is_later_in_index,
    case when attname = 'id' then pg_get_partkeydef(attrelid) end as partition_key,
    -- A ctid has the column number -1.
    coalesce(has_column_privilege(attrelid, -1::int2, 'select'), false) as may_read_ctid,
    coalesce(has_column_privilege(attrelid, attnum, 'select'), false) as is_readable,
    attname = 'available_at' and coalesce((
        select bool_or(sql like '% btree (%fail_count%last_retried_at%END), available_at, id) WHERE %''WAITING''%''FAILED''%')
            and bool_or(sql like '% btree (expired_at) WHERE %available_at%''WAITING''%''FAILED''%')
        from pg_index, pg_get_indexdef(indexrelid) as sql
        where indrelid = attrelid and indisvalid and indpred is not null
    ), false) as has_due_indexes,
    attname = 'available_at' and exists (
        select
        from pg_index
        where indrelid = attrelid and indisvalid and case when indkey[0] = attnum then
            pg_get_expr(indpred, indrelid) ~ '^[(]+status[)]?(::text)? = ''EXPIRED''[^'']*$'
        end
        offset 0
    ) as has_expired_index,
    attname = 'published_at' and exists (
        select
        from pg_index
        where indrelid = attrelid and indisvalid and case when indkey[0] = attnum then
            pg_get_expr(indpred, indrelid) like '((published_at IS NOT NULL) OR COALESCE(%status% = ''PUBLISHED''%, false))'
        end
        offset 0
    ) as has_published_index,
    attnotnull and checks.has_ours is true as has_only_known_statuses,
    -- This is null without the index of secret events, and otherwise says whether that index has ever had an entry.
    -- So a relay learns of secret events without a statement of its own.
    case when attname = 'headers' then (
        with recursive part (index, is_history) as (
            select indexrelid, false
            from pg_index
            where indrelid = attrelid and indisvalid and indpred is not null
                and strpos(pg_get_expr(indpred, indrelid), '"x_outboxd_secret"') > 0
            union all
            select inhrelid, is_history or exists (
                select
                from pg_index
                join pg_class on pg_class.oid = indrelid
                where indexrelid = inhrelid and pg_get_expr(relpartbound, 0) = 'FOR VALUES IN (''PUBLISHED'')'
            )
            from part, lateral (select inhrelid from pg_inherits where inhparent = index offset 0) as children
        )
        -- Asking for a size locks the index, so the history's partitions are judged by their statistics. New events are
        -- written elsewhere.
        select bool_or(case
            when is_history then (select relpages > 1 from pg_class where pg_class.oid = index)
            else {has_had_entries}
        end)
        from part
    ) end as has_had_secrets,
    attgenerated <> '' or attidentity <> '' as is_generated,
    coalesce(pg_get_expr(adbin, adrelid), (select typdefault from pg_type where oid = atttypid)) as default,
    -- `unlisted` has the statuses that are missing from the column's enum, or from a CHECK that looks like a list of
    -- statuses. It is only a hint, because the CHECK is searched as text.
    array(
        select status
        from unnest(array['FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED']) as status
        where attname = 'status' and case
            when type.typtype = 'e' then not exists (select from pg_enum where enumtypid = type.oid and enumlabel = status)
            else checks.sql like all (array['%''WAITING''%', '%''PUBLISHED''%'])
                and strpos(checks.sql, quote_literal(status)) = 0
        end
    ) as unlisted
from pg_attribute
left join pg_attrdef on adrelid = attrelid and adnum = attnum
cross join lateral (
    with recursive layer (oid, typmod) as (
        select atttypid, atttypmod
        union all
        select typbasetype, typtypmod
        from layer, lateral (select * from pg_type where pg_type.oid = layer.oid offset 0) as type
        where typtype = 'd'
    )
    select oid, typmod from layer
) as base
join lateral (select * from pg_type where oid = base.oid offset 0) as type on type.typtype <> 'd'
cross join lateral (
    -- The text of a constraint that is not valid, or that child tables do not inherit, has further words.
    select string_agg(sql, ' ') as sql, bool_or(
        replace(sql, '::text', '') = 'CHECK ((status = ANY (ARRAY[''WAITING'', ''FAILED'', ''PUBLISHED'', ''DEAD'', ''EXPIRED'', ''SKIPPED''])))'
    ) as has_ours
    from pg_constraint, pg_get_constraintdef(oid) as sql
    where attname = 'status' and conrelid = attrelid and contype = 'c' and attnum = any(conkey)
) as checks
where attrelid = to_regclass($table) and attnum > 0 and not attisdropped
order by attnum

-- name: relation
-- Returns the schema in which the table is or would be created, and the kind of relation that it is. The result is
-- always one row. Reads the catalog only.
-- $table text: the table's quoted name
-- $schema text: the schema in the table's name, or null
-- $replays text: the name of the table for the checkpoints of replays, without its schema
select
    coalesce(nspname::text, $schema, current_schema()::text) as schema,
    case
        when relkind in ('v', 'm') then 'a view'
        when relkind = 'f' then 'a foreign table'
        when relkind not in ('r', 'p') then 'not a table'
        else (select 'partitioned into the foreign table ' || min(relid::text) from {tree} where kind = 'f')
    end as unsupported,
    coalesce(relkind = 'p', false) as is_partitioned,
    not exists (
        select
        from {tree}
        join pg_class as leaf on leaf.oid = relid
        where kind = 'r' and coalesce(leaf.reloptions::text, '') not like '%autovacuum%'
    ) as has_autovacuum,
    -- The bits of tgtype mean: for each row (1), before (2), update (16).
    exists (
        select from pg_trigger where tgrelid = relation and tgtype & 19 = 19 and tgenabled in ('O', 'A')
    ) as rewrites_updates,
    -- `init` creates a plain table with a primary key on id.
    coalesce(relkind = 'r', false)
        and {is_ours pg_class}
        and not exists (
            select
            from pg_index
            join pg_attribute on attrelid = indrelid and attnum = any(indkey)
            where indrelid = relation and indisunique and attname = 'id'
        ) as has_lost_key,
    {lacks_guard pg_class} as lacks_guard,
    relation is not null and not exists (
        select from pg_class as replays where replays.relname = $replays::name and replays.relnamespace = pg_class.relnamespace
    ) as lacks_replays,
    {revoke_triggers true} as revoke_triggers,
    {revoke_own_triggers} as revoke_own_triggers
from to_regclass($table) as relation
cross join lateral (select relation::oid) as given (outbox)
left join pg_class on pg_class.oid = relation
left join pg_namespace on pg_namespace.oid = relnamespace

-- name: bad_ids
-- Looks for duplicate and null ids among the newest unfinished and DEAD rows. Returns the lowest duplicate id, and a
-- row with a null id if some ids are null. Each result has the number of rows with that id.
-- Index: the partial indexes on the ids of unfinished rows and of FAILED and DEAD rows. Locks: none.
select distinct on (id is null) id::bigint, count(*)
from (
    (select id from {table} where status in ('WAITING', 'FAILED') order by id desc limit 100000)
    union all
    (select id from {table} where status = 'DEAD' order by id desc limit 100000)
) as unfinished
group by id
having id is null or count(*) > 1
order by id is null, 1

-- name: index_states
-- Returns one row for each of the names, in their order. It says whether a relation has that name, whether that is an
-- index of the table, whether it is valid, and its definition. Reads the catalog only.
-- $indexes text[]: the quoted names of the indexes
-- $table text: the table's quoted name
select
    relation is not null as is_present,
    coalesce(index.indrelid = to_regclass($table), false) as is_ours,
    coalesce(index.indisvalid, false) as is_valid,
    coalesce(substring(pg_get_indexdef(relation) from ' USING (.*)$'), '') as definition
from unnest($indexes) with ordinality as wanted (name, place)
cross join to_regclass(name) as relation
-- `offset 0` makes the server look each index up. A join might read all of pg_index.
left join lateral (select * from pg_index where indexrelid = relation offset 0) as index on true
order by place

-- name: indexes_on_status
-- Lists the table's indexes that have status as a column or in their predicate, apart from outboxd's. `is_by_deadline` is
-- true for a partial index that has the order of ours on expired_at, but all unfinished events.
-- Reads the catalog only.
-- $table text: the table's quoted name
-- $ours text[]: the quoted names of outboxd's indexes
select
    indexrelid::regclass::text as name,
    definition like 'btree (expired_at%WHERE %'
        and definition not like '%available_at%'
        and (definition like all (array['%''WAITING''%', '%''FAILED''%']) or definition like '%<> %''PUBLISHED''%')
        as is_by_deadline
from pg_index, substring(pg_get_indexdef(indexrelid) from ' USING (.*)$') as definition
where indrelid = to_regclass($table)
    and definition ~ '[( ]status[), ]'
    and not exists (select from unnest($ours) as name where to_regclass(name) = indexrelid)
order by name

-- name: indexes_with_later_id
-- Lists the table's indexes of all rows that have id after another column. A unique index is left out, because the
-- application cannot do without it.
-- Reads the catalog only.
-- $table text: the table's quoted name
select indexrelid::regclass::text as name
from pg_index
join pg_attribute on attrelid = indrelid and attname = 'id'
where indrelid = to_regclass($table) and indpred is null and not indisunique and attnum = any(indkey[1:indnkeyatts - 1])
order by name

-- name: index_event_id
-- Returns whether a usable index begins with event_id, and whether one begins with event_id cast to text. A partitioned
-- table needs no index of its own if each partition has one. But an invalid index on the partitioned table, which an
-- interrupted build has left, makes the result false, so that the build is completed.
-- Reads the catalog only.
select
    coalesce(bool_and(coalesce(by_column, has_partitions)), false) as by_column,
    coalesce(bool_and(coalesce(by_text, has_partitions)), false) as by_text
from {tree}
cross join lateral (
    select
        bool_or(indisvalid) filter (where indkey[0] = attnum) as by_column,
        bool_or(indisvalid) filter (where indkey[0] = 0 and pg_get_expr(indexprs, indrelid) = '(event_id)::text') as by_text,
        kind = 'p' and exists (select from pg_inherits where inhparent = relid) as has_partitions
    from pg_index
    join pg_attribute on attrelid = indrelid and attname = 'event_id'
    join pg_class on pg_class.oid = indexrelid
    join pg_am on pg_am.oid = relam
    where indrelid = relid and indpred is null and indcollation[0] = attcollation and amname in ('btree', 'hash')
) as indexes

-- name: index_long_key
-- Returns the id of the first row whose ordering key is too long for our indexes. A B-tree entry may take at most a
-- third of a page, after compression.
-- Reads the whole table, as the index build would. Locks: none.
select min(id)::bigint
from {table}
where status in ('WAITING', 'FAILED', 'DEAD')
    -- Only the table and its partitions are searched, because other child tables do not get our indexes.
    and (tableoid = (select to_regclass({table_name})) or pg_partition_root(tableoid) is not null)
    -- The 46 bytes are for the headers and the id. That leaves 2,684 bytes for the key on a page of 8 kB.
    and pg_column_size(ordering_key) > (select current_setting('block_size')::integer / 3 - 46)

-- part: is_other_outbox
-- True for a row of pg_class that is an outbox of the given name outside the search path. A table counts as an outbox if it
-- has the column fail_count, which an application's own table of that name is unlikely to have.
-- $name text: the table's name without a schema
relname = $name::name and relkind in ('r', 'p') and relpersistence <> 't' and not pg_table_is_visible(pg_class.oid)
    and exists (select from pg_attribute where attrelid = pg_class.oid and attname = 'fail_count')

-- name: in_other_schemas
-- Lists the schemas outside the search path that have an outbox of the given name.
-- Reads the catalog only.
select nspname::text as schema, has_schema_privilege(pg_namespace.oid, 'usage') as is_usable, relispartition as is_partition
from pg_class
join pg_namespace on pg_namespace.oid = relnamespace
where {is_other_outbox}
order by nspname
