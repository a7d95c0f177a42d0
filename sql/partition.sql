-- A partitioned outbox: its partitions, and their indexes.

-- part: tree
-- The table and its partitions at every level. A plain table is its own only leaf.
-- Reads the catalogue only. Unlike pg_partition_tree it locks none of them.
-- $table text: its quoted name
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
-- An index's definition without names and storage parameters. Casts go too: a dump and a restore move them.
regexp_replace(pg_get_indexdef({column}), '^.* USING | WITH [(][^)]*[)]|::(text|character varying)|[][()]', '', 'g')

-- name: index_steps
-- The next statements that build one index of a partitioned table. Ask again after running them, until there are none.
-- An index is created on only the parent, then concurrently on each partition that has none like it, and attached. The
-- server names those of the partitions, and makes the parent's valid when the last one is attached.
-- Reads the catalogue only. Writers queue behind a step that is not concurrent, so such a step waits a second at most.
-- $table text: its quoted name
-- $index text: its quoted name, with the schema
-- $definition text: the columns and the predicate
-- $gives_up bool: whether to remove the unfinished index instead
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
    where to_regclass($index) is null and not $gives_up
    union all
    select case
        when is_broken then format('drop index concurrently %s', index)
        when index is not null then format('alter index %s attach partition %s', parent, index)
        when relkind = 'p' then format('create index on only %s %s', child, $definition)
        else format('create index concurrently on %s %s', child, $definition)
    end
    from lacking
    where is_broken or not $gives_up
    union all
    -- If the last partition that lacked it was dropped, nothing would ever make it valid.
    select format('drop index %s', $index)
    from pg_index
    where indexrelid = to_regclass($index) and not indisvalid and ($gives_up or not exists (table lacking))
)
select array(
    select case when step ~ '^(create|drop) index concurrently ' then step else 'set local lock_timeout = ''1s''; ' || step end
    from steps
    order by step
)

-- name: index_names
-- The names of an index's parts on the partitions.
-- Reads the catalogue only.
-- $index text: its name
select array(
    select part.relname::text
    from {tree}
    join pg_index on indrelid = relid
    join pg_class as part on part.oid = indexrelid
    cross join pg_partition_ancestors(indexrelid) as above (oid)
    join pg_class as whole on whole.oid = above.oid and whole.relname = $index
)

-- name: holding
-- A plan that names the partitions in which an event of this status may be today. Pruning leaves out the others.
-- Locks: the weakest one on those partitions.
explain (verbose, costs off, format yaml)
select from {table} where status = {value} and ({value} <> 'PUBLISHED' or published_at = 'now')

-- name: flaws
-- A partition of a range that may hold unfinished events, and one without an index on id. Null where there is none.
-- A range of published_at is safe: only its default partition takes unfinished events.
-- Reads the catalogue only.
-- $plans text: of `holding`, for the unfinished statuses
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
