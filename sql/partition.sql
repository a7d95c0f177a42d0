-- These statements examine the partitions of a partitioned outbox, and build their indexes.

-- part: tree
-- Lists the table and its partitions at every level. For a plain table, the list has only the table itself.
-- Reads the catalog only. Unlike pg_partition_tree, this query locks no partition.
-- $table text: the table's quoted name
(
    with recursive tree (relid, kind) as (
        select oid::regclass, relkind from pg_class where oid = to_regclass($table)
        union all
        select oid::regclass, relkind
        from tree
        join pg_inherits on inhparent = relid and not inhdetachpending
        join pg_class on oid = inhrelid and relispartition
    )
    table tree
) as tree

-- part: index_form
-- Yields an index's definition in a form that can be compared, without names and storage parameters. Casts are removed
-- too, because a dump and restore can move them.
regexp_replace(pg_get_indexdef({column}), '^.* USING | WITH [(][^)]*[)]|::(text|character varying)|[][()]', '', 'g')

-- name: index_steps
-- Returns the next statements that build one index of a partitioned table. The caller runs them and asks again, until
-- none are returned.
-- The index is first created on the parent only. It is then built concurrently on each partition that has no equivalent
-- index, and attached. The server names the partitions' indexes, and makes the parent's index valid when the last one
-- is attached.
-- Writers queue behind a step that is not concurrent, so such a step waits at most a second for its lock.
-- Reads the catalog only.
-- $table text: the table's quoted name
-- $index text: the index's quoted name, with the schema
-- $definition text: the columns and the predicate
-- $drops bool: whether to drop the incomplete index instead of completing it
with lacking as (
    select parent.indexrelid::regclass as parent, child.oid::regclass as child, child.relkind, alike.*
    from pg_index as parent
    join pg_inherits on inhparent = parent.indrelid and not inhdetachpending
    join pg_class as child on child.oid = inhrelid
    left join lateral (
        select own.indexrelid::regclass as index, relispartition as is_attached, relkind = 'i' and not own.indisvalid as is_broken
        from pg_index as own
        join pg_class on oid = own.indexrelid
        where own.indrelid = child.oid and case
            when relispartition then parent.indexrelid in (select pg_partition_ancestors(oid))
            else not own.indisunique and {index_form own.indexrelid} = {index_form parent.indexrelid}
        end
        order by is_attached desc, is_broken desc, index
        limit 1
    ) as alike on true
    where not parent.indisvalid
        and to_regclass($index) in (select pg_partition_ancestors(parent.indexrelid))
        and is_attached is not true
), steps (step) as (
    select format('create index %I on only %s %s', (parse_ident($index))[2], $table, $definition)
    where to_regclass($index) is null and not $drops
    union all
    select case
        when is_broken then format('drop index concurrently %s', index)
        when index is not null then format('alter index %s attach partition %s', parent, index)
        when relkind = 'p' then format('create index on only %s %s', child, $definition)
        else format('create index concurrently on %s %s', child, $definition)
    end
    from lacking
    where is_broken or not $drops
    union all
    -- The parent's index is dropped if it is invalid although every partition has its index attached. Only attaching an
    -- index makes the parent's index valid, so it would stay invalid for ever. This happens if the last partition
    -- without the index was dropped.
    select format('drop index %s', $index)
    from pg_index
    where indexrelid = to_regclass($index) and not indisvalid and ($drops or not exists (table lacking))
)
select array(
    select case when step ~ '^(create|drop) index concurrently ' then step else 'set local lock_timeout = ''1s''; ' || step end
    from steps
    order by step
)

-- name: index_names
-- Returns the names of the partitions' indexes that are attached to the given index.
-- Reads the catalog only.
-- $index text: the name of the parent's index
select array(
    select part.relname::text
    from {tree}
    join pg_index on indrelid = relid
    join pg_class as part on part.oid = indexrelid
    cross join pg_partition_ancestors(indexrelid) as above (oid)
    join pg_class as whole on whole.oid = above.oid and whole.relname = $index
)

-- name: holding
-- Returns a plan that names the partitions which can store an event with the status {value} now. Partition pruning
-- leaves out the others.
-- Locks: ACCESS SHARE on those partitions.
explain (verbose, costs off, format yaml)
select from {table} where status = {value} and ({value} <> 'PUBLISHED' or published_at = 'now')

-- name: problems
-- Looks for two problems, and returns the name of a partition with each problem, or null. `ranged` is a range partition
-- that may hold unfinished or DEAD events. `unindexed` is a partition without an index on id.
-- Partitioning by a range of published_at is no problem: that column is null in unfinished events, so they all go to the
-- default partition.
-- Reads the catalog only.
-- $plans text: the query plans from the statement `holding`, which name the partitions for WAITING, FAILED and DEAD
select
    min(relid::text) filter (
        where (to_json(relname)::text, to_json(nspname)::text) in (
            select found[1], found[2] from regexp_matches($plans, E'Relation Name: (.*)\n *Schema: (.*)', 'gn') as found
        ) and exists (
            select
            from pg_partition_ancestors(relid) as above (oid), pg_get_partkeydef(above.oid) as key
            where key like 'RANGE%' and key not in ('RANGE (published_at)', 'RANGE (status)')
        )
    ) as ranged,
    min(relid::text) filter (
        where not exists (
            select
            from pg_index
            join pg_attribute on attrelid = indrelid and attnum = indkey[0]
            where indrelid = relid and attname = 'id' and indisvalid and indpred is null
        )
    ) as unindexed
from {tree}
join pg_class on pg_class.oid = relid
join pg_namespace on pg_namespace.oid = relnamespace
where kind = 'r'
