-- These are the queries of `outboxd check`. None of them writes.

-- name: server
-- Returns the server's version, the session's role, whether the server is a standby, and its time in seconds since 1970.
-- Locks: none.
select
    current_setting('server_version') as version,
    current_setting('server_version_num')::integer as version_number,
    current_user::text as role,
    pg_is_in_recovery() as is_standby,
    extract(epoch from clock_timestamp())::float8 as now

-- name: standbys
-- Returns how many synchronous standbys a commit waits for, and how many are connected. synchronous_standby_names is a
-- list of names, which may be wrapped in `FIRST n (...)`, `ANY n (...)` or `n (...)`. Without the privileges of
-- pg_read_all_stats a standby's state is hidden, so the standby then counts if its name is in the list.
-- Locks: none.
with setting as (
    select names, regexp_match(names, '^\s*(?:first|any)?\s*(\d+)\s*\((.*)\)\s*$', 'i') as counted
    from current_setting('synchronous_standby_names') as names
), listed as (
    select lower(coalesce(replace(name[1], '""', '"'), name[2])) as name
    from setting, regexp_matches(coalesce(counted[2], names), '"((?:[^"]|"")*)"|([^\s,]+)', 'g') as name
)
select
    names,
    coalesce(counted[1]::bigint, 1) as needed,
    (
        select count(*)
        from pg_stat_replication
        where coalesce(
            sync_state in ('sync', 'quorum'),
            exists (select from listed where name in ('*', lower(application_name)))
        )
    ) as connected
from setting

-- name: privileges
-- Lists the tables with the given name in any schema, and the role's privileges on each. The table that the name
-- resolves to comes first. The statement reads only the catalog, and needs no privilege on the table or its schema.
-- Locks: ACCESS SHARE on the table, to read its size.
-- $schema text: the table's schema, or null for any
-- $name text
-- $read text[]: the columns that a relay reads
-- $written text[]: the columns that a relay writes
select
    namespace.nspname::text as schema,
    $schema is not null or pg_table_is_visible(relation.oid) as is_meant,
    has_schema_privilege(namespace.oid, 'usage') as may_use_schema,
    coalesce(known.are_readable, true) as may_read,
    coalesce(known.are_writable, true) as may_write,
    has_table_privilege(relation.oid, 'delete') as may_delete,
    row_security_active(relation.oid) as has_row_security,
    coalesce(policies.may_read and policies.may_write, false) as has_policy,
    coalesce(
        (select sum(pg_relation_size(relid))::bigint from pg_partition_tree(relation.oid)), pg_relation_size(relation.oid)
    ) as bytes
from pg_class as relation
join pg_namespace as namespace on namespace.oid = relation.relnamespace
cross join lateral (
    select
        bool_and(has_column_privilege(relation.oid, attnum, 'select')) filter (where attname = any($read)) as are_readable,
        bool_and(has_column_privilege(relation.oid, attnum, 'update')) filter (where attname = any($written)) as are_writable
    from pg_attribute
    where attrelid = relation.oid
        and not attisdropped
) as known
cross join lateral (
    -- With row security, the role needs at least one permissive policy.
    select bool_or(polcmd in ('r', '*')) as may_read, bool_or(polcmd in ('w', '*')) as may_write
    from pg_policy
    where polrelid = relation.oid
        and polpermissive
        and exists (select from unnest(polroles) as role where role = 0 or pg_has_role(role, 'usage'))
) as policies
where relation.relname = $name
    and relation.relkind in ('r', 'p', 'v', 'f')
    and ($schema is null or namespace.nspname = $schema)
order by 2 desc, 1
limit 20

-- part: oid_of
-- Yields the oid of the table with the quoted name {column}. A cast to regclass would fail for a role that may not use the
-- table's schema.
(
    select pg_class.oid
    from parse_ident({column}) as name
    join pg_class on relname = name[cardinality(name)]::name
    join pg_namespace on pg_namespace.oid = relnamespace
    where case cardinality(name) when 1 then pg_table_is_visible(pg_class.oid) else nspname = name[1]::name end
)

-- part: from_id_sequence
-- Finds the sequence that belongs to the column id of the table with the oid {column}. This needs no privilege.
from pg_attribute
join pg_depend on (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass::oid, attrelid, attnum)
join pg_sequence on (classid, objid) = ('pg_class'::regclass::oid, seqrelid)
where attrelid = {column} and attname = 'id'

-- name: unreadable_sequence
-- Returns the name of the sequence of the table's ids if the role may not read it, and otherwise null. Locks: none.
-- $table text: the table's quoted name
select (select min(seqrelid::regclass::text) {from_id_sequence outbox} and not has_sequence_privilege(seqrelid, 'select'))
from (select {oid_of $table} as outbox) as tables

-- name: onlookers
-- Lists the triggers, rules and policies that can affect the relay's writing of outcomes, with their kind and quoted
-- name. A trigger is listed if it is enabled, is not internal, and fires on an update of the written columns. A policy
-- is listed if it applies to the role and can reject a row. That includes SELECT policies, because the updated row must
-- pass them.
-- Reads the catalog only. Locks: none.
-- $table text: the table's quoted name
-- $written text[]: the columns that a relay writes
-- $filters bool: whether the role's policies, taken together, may reject a row
-- $deletes bool: whether the relay deletes confirmed events, so that triggers and rules on DELETE count too
with recursive relation as (
    select to_regclass($table)::oid as oid, false as is_child
    union
    -- Partitions and inheriting tables are included, because the table's rows may be stored in any of them.
    select inhrelid, true
    from relation
    join pg_inherits on inhparent = relation.oid
)
select 'trigger' as kind, quote_ident(tgname) || case when is_child then ' on ' || relation.oid::regclass else '' end as name
from relation
join pg_trigger on tgrelid = relation.oid
where not tgisinternal
    and tgenabled in ('O', 'A')
    -- The bits of tgtype mean: for each row (1), insert (4), delete (8), update (16). Row triggers on insert and delete
    -- count if the relay writes a column of the partition key, because the server moves a row to another partition by
    -- deleting and inserting it.
    and (
        tgtype & 16 <> 0
        or $deletes and tgtype & 8 <> 0
        or tgtype & 1 <> 0 and tgtype & 12 <> 0 and exists (
            select from relation as any_level where regexp_split_to_array(pg_get_partkeydef(any_level.oid), '[ (),]') && $written
        )
    )
    -- The condition of our own trigger leaves out the rows that the relay moves.
    and not exists (select from pg_proc where pg_proc.oid = tgfoid and {is_orderer})
    -- On a child table, only row triggers fire. A partition's copies of its parent's triggers are left out.
    and (not is_child or (tgtype & 1 <> 0 and tgparentid = 0))
    and (
        cardinality(tgattr::int2[]) = 0
        or ($deletes and tgtype & 8 <> 0)
        or exists (
            select
            from pg_attribute
            where attrelid = tgrelid and attnum = any(tgattr::int2[]) and attname = any($written)
        )
    )
union all
select 'rule', quote_ident(rulename)
from pg_rewrite
where ev_class = to_regclass($table)
    and ev_enabled in ('O', 'A')
    and (ev_type = '2' or ($deletes and ev_type = '4'))
union all
select 'policy', quote_ident(polname)
from pg_policy
where polrelid = to_regclass($table)
    and $filters
    and polcmd in ('r', 'w', '*')
    and exists (select from unnest(polroles) as role where role = 0 or pg_has_role(role, 'usage'))
    and not (
        coalesce(pg_get_expr(polqual, polrelid), '') = 'true'
        and coalesce(pg_get_expr(polwithcheck, polrelid), 'true') = 'true'
    )
order by 1 desc, 2

-- name: explain
-- Returns the plan of a statement without running it.
-- Locks: ACCESS SHARE on the table.
explain (costs off)
{statement}

-- name: kinds
-- Counts a sample of events by type and destination. The sample is the oldest and the newest unfinished
-- events. Texts are grouped and returned as bytes, so that their collation does not matter.
-- Index: the partial index on the ids of unfinished rows, from both ends. Locks: none.
-- $sample int8: how many events to read at each end
-- $kinds_max int8
-- $left_out int8[]: the ids of rows that are not counted
with outboxd_seen as (
    (
        select id, event_type, exchange, routing_key, ordering_key is null as keyless
        from {table}
        where status in ('WAITING', 'FAILED')
        order by id
        limit $sample
    )
    union all
    (
        select id, event_type, exchange, routing_key, ordering_key is null
        from {table}
        where status in ('WAITING', 'FAILED')
        order by id desc
        limit $sample
    )
)
select
    convert_to(left(coalesce(event_type::text, ''), 256), {wire}) as event_type,
    convert_to(left(exchange, 256), {wire}) as exchange,
    convert_to(left(routing_key, 256), {wire}) as routing_key,
    count(distinct id) as events,
    count(distinct id) filter (where keyless) as keyless
from outboxd_seen
where (id = any($left_out)) is not true
group by 1, 2, 3
order by 4 desc, 1
limit $kinds_max

-- name: page
-- Returns the next page of ids of the events with the given statuses.
-- Index: the partial index on the ids of unfinished rows, or of FAILED and DEAD rows. Locks: none.
-- $first_id int8
-- $page_rows int8
select outbox.id::bigint
from {table} as outbox
where status in ({statuses}) and outbox.id >= $first_id
order by outbox.id
limit $page_rows

-- name: readable
-- Reads the values from which the rows' messages are built. Fails if a value is damaged or cannot be converted to
-- UTF-8. The status keeps the server from looking each id up in every partition of the history.
-- Index: primary key. Locks: none.
-- $ids int8[]
-- $seconds float8: the statement reads no further row after this time
select sum(
    octet_length(convert_to(concat_ws(' ', event_id, event_type, ordering_key, headers, exchange, routing_key), 'UTF8'))
    + octet_length(convert_to(concat(payload), 'UTF8'))
)
from (
    select event_id, event_type, ordering_key, headers, exchange, routing_key, payload
    from {table}
    where id = any($ids) and status <> 'PUBLISHED'
    order by id
) as outbox
where clock_timestamp() < statement_timestamp() + make_interval(secs => $seconds)

-- name: event_id
-- Returns a row's event id as bytes.
-- Index: primary key. Locks: none.
-- $id int8
select convert_to(left(coalesce(event_id::text, ''), 256), {wire}) as event_id
from {table} as outbox
where {of_id $id}
order by id
