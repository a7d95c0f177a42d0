-- These statements move rows of an application's table into the outbox. `src/source/mod.rs` defines the terms, and has
-- an example.
--
-- A source need not have a key or an index. So one scan lists many rows, and each batch then finds its rows by ctid.
--
-- The placeholders are of four kinds:
--   The operator's SQL, from the keys of the [[source]] with the same names: {pending}, {done}, {order_by}, {event_id},
--     {event_type}, {payload}, {ordering_key}, {headers}, {exchange}, {routing_key}, {created_at}, {available_at} and
--     {expired_at}. Our names that share a scope with that SQL begin with outboxd_, so that they hide none of its
--     columns.
--   Values from the catalog, which `describe` reads: {source_oid}, {id_seed}, {payload_type}, {event_type_type},
--     {event_id_max}, {may_have_triggers} and {outbox_takes_bytes}. {payload_text} and
--     {last_error_max} depend only on the outbox, and are the same as in a claim.
--   Values from the settings and the caller: the source's table {source}, the outbox {table}, {has_event_ids} and
--     {batch_bytes}; and for one batch {batch}, {row_lock} and {mark}.
--   Parts. Every other placeholder is a section of this file that begins with "part:". In a part, {column} is the
--     argument that follows the part's name where it is used.

-- part: row_version
-- Yields a text that identifies one version of a row. A ctid alone is not enough, because it repeats among partitions
-- and is reused after a vacuum. The table's file is included because VACUUM FULL moves rows to a new file and keeps
-- their xmin.
concat_ws(' ', ctid, tableoid, xmin, pg_relation_filenode(tableoid))

-- part: rows_of
-- Lists the row versions in the array {column}, each with its position and its ctid. The ctid is extracted here, and
-- not in the condition that looks the row up. Under row security, the planner uses a condition for a lookup only if its
-- functions are leakproof. split_part is not, so the whole table would be scanned.
(
    select outboxd_row, outboxd_number, split_part(outboxd_row, ' ', 1)::tid as outboxd_ctid
    from unnest({column}) with ordinality as versions (outboxd_row, outboxd_number)
    offset 0
) as outboxd_given

-- part: given_rows
-- Lists the rows of a batch, as `rows_of` does.
-- $rows text[]: row versions
{rows_of $rows}

-- part: is_given
-- True if a row of the source is one of `given_rows`, and has not changed since it was listed.
ctid = outboxd_ctid and {row_version} = outboxd_row

-- part: is_pending
-- True if the operator's condition `pending` holds for a row. The CASE skips the rows on which the condition is known
-- to raise an error. If there are no such rows, the planner reduces the CASE to the bare condition, and can use a
-- partial index.
-- $unlistable text[]: the row versions to skip
case when cardinality($unlistable) = 0 or {row_version} <> all ($unlistable) then ({pending}) end

-- part: writer
-- Yields the 64-bit id of the transaction that wrote a row. The result is valid only if that transaction is not older
-- than the current one.
(pg_current_xact_id()::text::int8 + age(pg_current_xact_id()::xid) - age(xmin))::text::xid8

-- part: key_hash
-- Hashes a row's ordering key, because keys may be long. A collision only makes two keys wait for each other.
-- As in `has_key`, an empty key counts as none.
hashtextextended(nullif(({ordering_key})::text collate "C", ''), 0)

-- part: source_payload
-- Converts a row's payload to the type of the outbox's column. If the payload is an oid, its large object is read.
-- COALESCE turns a domain into its base type.
(
    select case
        when pg_typeof(value) = 'oid'::regtype and {outbox_takes_bytes} then lo_get(value::text::oid)::text
        when pg_typeof(value) = 'oid'::regtype then convert_from(lo_get(value::text::oid), 'UTF8')
        when pg_typeof(value) = 'bytea'::regtype and not {outbox_takes_bytes} then convert_from(value::text::bytea, 'UTF8')
        when pg_typeof(value) <> 'bytea'::regtype and {outbox_takes_bytes} then convert_to(value::text, 'UTF8')::text
        else value::text
    end::{payload_type}
    from (select coalesce(({payload}), null) as value offset 0) as given
)

-- part: row_hash
-- Yields a hash of a row version, which is the same on a server and on its physical standbys. The row's content is
-- included because two different rows can have the same transaction id and ctid: after a failover that lost
-- transactions, or on servers that were cloned from one backup.
-- The hash reads the row as text, so it is the same only on servers with the same TimeZone and DateStyle.
sha256(convert_to(concat_ws(' ', {id_seed}, {row_version}, row({source}.*)), 'SQL_ASCII'))

-- part: default_event_id
-- Yields the event id for a row that has none of its own. The id is a valid ULID, since hexadecimal digits belong to
-- that alphabet. It begins with xmin, so that new ids are close together in an index.
upper(lpad(to_hex(xmin::text::int8), 9, '0') || left(encode({row_hash}, 'hex'), 17))

-- part: source_created_at
-- Yields the operator's `created_at`, or null if it is unset (see `first_real_time`). Unlike a CASE, this form computes
-- the expression only once.
nullif(greatest(({created_at})::timestamptz, {first_real_time}), {first_real_time})

-- part: source_event
-- Computes the columns of an event from a row of the source. Headers that are a JSON null or an empty list count as
-- missing, because serialisers write "no headers" that way. PHP, for example, writes an empty map as [].
coalesce(nullif(({event_id})::text, ''), {default_event_id}) as event_id,
({event_type})::text as event_type,
{source_payload} as payload,
({ordering_key})::text as ordering_key,
nullif(nullif(({headers})::jsonb, 'null'), '[]') as headers,
({exchange})::text as exchange,
({routing_key})::text as routing_key,
coalesce({source_created_at}, statement_timestamp()) as created_at,
({available_at})::timestamptz as available_at,
({expired_at})::timestamptz as expired_at

-- part: event_fault
-- Yields the reason why the row `event` cannot be appended to the outbox, or null if it can. This file calls a row
-- valid if the result is null. A time that is over 100 years ahead comes from a wrong unit, such as milliseconds that
-- were taken for seconds.
case
    when event.event_id is null then 'not_read'
    when coalesce(event.event_type, '') = '' then 'no_type'
    when event.payload is null then 'no_payload'
    when octet_length(event.ordering_key) > 1024 then 'long_key'
    when octet_length(event.event_id) > 255 then 'long_id'
    when length(event.event_id) > {event_id_max} then 'narrow_id'
    when greatest(nullif(event.created_at, 'infinity'), nullif(event.available_at, 'infinity'))
        > statement_timestamp() + interval '100 years' then 'far_time'
end

-- part: read_rows
-- Locks the rows of {batch}, a JSON array of row versions, and reads them as events. The next row is read only if the
-- condition {column} holds for the previous one. The query is recursive because a payload's size is known only once it
-- is computed, and only recursion can stop when the sizes add up to a limit. The result, outboxd_batch, always has the
-- first row, and has further rows as far as they fit into {batch_bytes}.
outboxd_read as (
    -- Row 0 only gives the columns their types.
    select 0 as number, null::text as outboxd_row, 0::int8 as bytes, null::text as fault, event.*
    from (select) as one
    left join (select {source_event} from {source} where ({pending}) limit 0) as event on true
    union all
    select
        outboxd_number,
        outboxd_row,
        outboxd_bytes + coalesce(octet_length({payload_text}), 0) + coalesce(pg_column_size(event.headers), 0),
        {event_fault},
        event.*
    from (
        select number + 1 as outboxd_number, {batch}::jsonb ->> number as outboxd_row, bytes as outboxd_bytes
        from outboxd_read
        where number < jsonb_array_length({batch}::jsonb) and bytes < {batch_bytes} and {column}
        offset 0
    ) as outboxd_given
    -- The ctid is extracted outside the lookup, for the reason that `rows_of` gives.
    cross join lateral (select split_part(outboxd_row, ' ', 1)::tid as outboxd_ctid offset 0) as outboxd_place
    left join lateral (
        select {source_event}
        from {source}
        where ctid = outboxd_ctid and case when {row_version} = outboxd_row then ({pending}) end
        offset 0 {row_lock}
    ) as event on true
), outboxd_batch as not materialized (
    select * from outboxd_read where number = 1 or number > 1 and bytes <= {batch_bytes}
)

-- part: insert_events
-- Begins the INSERT into the outbox. It must be followed by a query that selects `event_values` and last_error.
insert into {table} (
    event_id, event_type, payload, status, fail_count, ordering_key, headers, exchange, routing_key,
    created_at, available_at, expired_at, last_error
)

-- part: event_values
-- These values fill the columns of `insert_events`, except for last_error.
event_id, event_type::{event_type_type}, payload, 'WAITING', 0, ordering_key, headers, exchange, routing_key,
created_at, available_at, expired_at

-- part: mover_lock
-- Tries to take the lock that lets only one relay at a time move rows of this table. The lock is held until the
-- transaction ends.
pg_try_advisory_xact_lock(hashtext('outboxd source'), {source_oid}::oid::int4)

-- name: begin
-- Opens a transaction on a source, whose {access_mode} is READ ONLY or empty. The lock timeout is short, because the
-- application may be waiting for the locks that this transaction already holds. With the larger work_mem, the rows within
-- the LIMIT of the statement `list` fit into memory, so the server need not sort all pending rows.
begin isolation level read committed {access_mode};
set local lock_timeout = '50ms';
set local work_mem = '32MB';
{common_settings}

-- name: commit
-- Commits with a longer lock timeout. A commit that sends a notification waits for one server-wide lock, and while many
-- sessions are writing, that wait can exceed the 50 ms that the statement `begin` has set.
set local lock_timeout = '5s';
commit

-- name: by_ctid
-- Makes the planner look up each of `given_rows` by its ctid, whatever the statistics say.
set local enable_seqscan = off;
set local enable_hashjoin = off;
set local enable_mergejoin = off

-- name: tables
-- Returns a row for each schema that matches $schema, and says whether the schema has a table named $name.
-- Reads the catalog only, so a poll sends this statement without a transaction block and its settings. If the catalog itself
-- is locked, the wait is bounded only by the relay's deadline for a call, as it is during a login.
-- $schema text: a pattern in which * matches any characters, or null to use the search path
-- $name text: the table's name without its schema
select
    nspname::text as schema,
    coalesce(class.oid, 0) as oid,
    class.oid is not null as is_there,
    coalesce(row_security_active(class.oid), false) as has_row_security
from pg_namespace
left join pg_class as class on relnamespace = pg_namespace.oid and relname = $name::name
where case
    when $schema is null then pg_table_is_visible(class.oid)
    else nspname like replace(regexp_replace($schema, '[_%!]', E'!\\&', 'g'), '*', '%') escape '!' and nspname !~ '^pg_'
end
order by nspname

-- name: has_pending
-- Returns whether the source has a pending row. The statement is sent for many tables in one round trip.
-- With a due time, the planner knows that many rows are unsent and that many due times have passed, but not that no row
-- is both. Within EXISTS, it would expect a scan of the table to end soon. A materialized query is planned for all its
-- rows, and is still read only up to the first.
-- The second query is parsed but never run, so that a renamed column is noticed even while no row is pending. Its
-- values form one column, because ORDER BY would take a name such as id for that of an output column.
with outboxd_pending as materialized (
    select from {source} where ({pending})
), outboxd_parsed as (
    select row(
        ({event_id}), ({event_type}), ({payload}), ({ordering_key}), ({headers}), ({exchange}), ({routing_key}),
        ({created_at}), ({available_at}), ({expired_at})
    ) as outboxd_values
    from {source}
    order by {order_by}
)
select exists (select from outboxd_pending)

-- name: releasing_locks
-- Runs {statement}, and then releases the locks that it has taken. The locks of many tables, partitions and indexes together
-- could fill the server's lock table, and fail the application's transactions.
-- The statement's settings and notifications are undone too. Unlike a ROLLBACK, this does not count in the statistics.
savepoint outboxd_question;
{statement};
rollback to savepoint outboxd_question;
release savepoint outboxd_question

-- part: partition_tree
-- Yields an array with the oid {column}, and the oids of that table's partitions. Unlike pg_partition_tree, it locks none.
array(
    with recursive tree (member) as (
        select {column}
        union all
        select inhrelid
        from tree
        cross join lateral (select inhrelid from pg_inherits where inhparent = member offset 0) as children
        where (select relkind from pg_class where oid = member) = 'p'
    )
    select member from tree
)

-- name: describe
-- Returns the `description` of one table.
-- $source text: the source's quoted name
-- $pending text: the source's setting pending
select description.*
from (select $source::regclass::oid as source_oid, $pending as pending) as given
cross join lateral ({description}) as description

-- part: description
-- Reads what the other statements need to know about the outbox, and about the source in the row `given`. Each column is
-- a field of `TableFacts`, or the value of the placeholder with its name. Locks: none.
-- $outbox text: the outbox's quoted name
-- $has_ids bool: whether the source gives event ids
select
    source.oid::text as source_oid,
    -- This seed makes the default event ids differ between servers, databases and sources.
    quote_literal(concat_ws(' ', (pg_control_system()).system_identifier, current_database(), given.pending)) as id_seed,
    -- This is true if the single statement `move_rows` can move a batch. That statement cannot write to a table with
    -- rules. If the source gives event ids, it also needs a unique index on the outbox's event_id to detect duplicates.
    (
        not source.relhasrules and not outbox.relhasrules and (
            not $has_ids or not outbox.relhassubclass and exists (
                select
                from pg_index
                where indrelid = outbox.oid and indisunique and indisvalid and indpred is null
                    and indnkeyatts = 1 and indkey[0] = event_id.attnum
            )
        )
    ) as allows_one_statement,
    format_type(payload.atttypid, -1) as payload_type,
    (select 'bytea'::regtype in (oid, typbasetype) from pg_type where oid = payload.atttypid) as outbox_takes_bytes,
    format_type(event_type.atttypid, -1) as event_type_type,
    least(nullif(event_id.atttypmod, -1) - 4, 255)::text as event_id_max,
    source.relhastriggers or source.relhassubclass as may_have_triggers,
    source.relhassubclass as may_have_children,
    source.relkind = 'p' as is_partitioned,
    has_any_column_privilege(source.oid, 'update') as may_update,
    -- A view or a foreign table has no index of its own, and a partitioned table may have them only on its partitions.
    (
        outbox.relkind not in ('r', 'p')
        or exists (select from pg_index where indrelid = outbox.oid)
        or exists (select from pg_index where indrelid = any ({partition_tree outbox.oid}))
    ) as outbox_has_index,
    getdatabaseencoding() not in ('UTF8', 'SQL_ASCII') as recodes_text,
    coalesce(timestamp_columns, array[]::text[]) as timestamp_columns,
    coalesce(date_columns, array[]::text[]) as date_columns,
    coalesce(text_columns, array[]::text[]) as text_columns,
    current_setting('timezone') as session_zone
from pg_class as source
join pg_class as outbox on outbox.oid = $outbox::regclass
join pg_attribute as payload on (payload.attrelid, payload.attname) = ($outbox::regclass, 'payload')
join pg_attribute as event_type on (event_type.attrelid, event_type.attname) = ($outbox::regclass, 'event_type')
join pg_attribute as event_id on (event_id.attrelid, event_id.attname) = ($outbox::regclass, 'event_id')
cross join lateral (
    select
        array_agg(name) filter (where type = 'timestamp'::regtype) as timestamp_columns,
        array_agg(name) filter (where type = 'date'::regtype) as date_columns,
        array_agg(name) filter (where type = any (array['text', 'varchar', 'bpchar', 'json', 'jsonb']::regtype[])) as text_columns
    from (
        select attname::text as name, (select coalesce(nullif(typbasetype, 0), oid) from pg_type where oid = atttypid) as type
        from pg_attribute
        where attrelid = source.oid
        offset 0
    ) as typed
) as by_type
where source.oid = given.source_oid and source.oid <> $outbox::regclass and source.relkind in ('r', 'p')

-- name: types
-- Returns the types that the operator's expressions yield, and reads no row. COALESCE turns a domain into its base type.
select
    pg_typeof((select coalesce(({payload}), null) from {source} limit 0))::text as payload,
    pg_typeof((select coalesce(({created_at}), null) from {source} limit 0))::text as created_at,
    pg_typeof((select coalesce(({available_at}), null) from {source} limit 0))::text as available_at,
    pg_typeof((select coalesce(({expired_at}), null) from {source} limit 0))::text as expired_at

-- name: cascade
-- Lists the tables that lose rows through ON DELETE CASCADE, directly or indirectly, when a row of the source is
-- deleted. Each table comes with the last foreign key on the way to it. For a partition, its parent tables are listed
-- too.
-- $source text: the source's quoted name
with recursive links (from_table, to_table, foreign_key) as (
    select confrelid, conrelid, conname from pg_constraint where confdeltype = 'c'
    union all
    select inhparent, inhrelid, null from pg_inherits
), reached (relation, foreign_key) as (
    select $source::regclass::oid, null::name
    union
    select to_table, coalesce(links.foreign_key, reached.foreign_key) from reached join links on from_table = relation
)
select nspname::text as schema, relname::text as name, quote_ident(foreign_key) as foreign_key
from reached
cross join lateral (select relation union select relid::oid from pg_partition_ancestors(relation)) as affected (oid)
join pg_class on pg_class.oid = affected.oid
join pg_namespace on pg_namespace.oid = relnamespace
where foreign_key is not null
order by 3

-- name: list
-- Lists the first pending rows, except the rows and ordering keys that the relay is holding back, for example because a
-- row is locked or has an error. Rows that are equal in `order_by` are sorted by the transaction that wrote them, then
-- by the statement within it (cmin), and then by ctid. The ctid alone is not enough, because a small row may fill a gap
-- on an earlier page.
-- Index: a partial index on `order_by` for the pending rows, if the source has one. Locks: no rows.
-- $held_rows text[]: row versions
-- $held_keys int8[]: the hashes of ordering keys, as in `key_hash`
-- $rows_max int8
select {row_version} as version, outboxd_key as key
from (
    -- The server computes a volatile expression after the sort, and so only for the rows within the limit. That matters
    -- if the key is read from a large payload.
    select ctid, tableoid, xmin, case when clock_timestamp() is not null then {key_hash} end as outboxd_key
    from {source}
    where {is_pending}
        and (cardinality($held_rows) = 0 or {row_version} <> all ($held_rows))
        and (cardinality($held_keys) = 0 or case when {is_pending} then {key_hash} <> all ($held_keys) end is not false)
    order by {order_by}, age(xmin) desc, cmin::text::int8, ctid
    limit $rows_max
) as listed

-- name: busy_keys
-- Finds the ordering keys that have many of the outbox's newest unfinished events. Their hashes are as in `key_hash`.
-- Index: the partial index on the ids of unfinished rows. Locks: no rows.
-- $newest int8: how many events to count
-- $busy_min int8: a key is busy if it has at least this many of the counted events
select coalesce(array_agg(hash), '{}') as hashes, coalesce(sum(events), 0)::int8 as events
from (
    select hashtextextended(ordering_key::text collate "C", 0) as hash, count(*) as events
    from (select ordering_key from {table} where status in ('WAITING', 'FAILED') order by id desc limit $newest) as newest
    where {has_key}
    group by 1
    having count(*) >= $busy_min
) as busy

-- name: move_rows
-- Moves a batch in one round trip, and returns the number of its rows. It stops before the first row that is locked,
-- has changed or cannot become an event, and takes no row if another relay is moving rows of the table. It fails if the
-- outbox already has one of the event ids, if a row is not appended or stays pending, or if an event would overtake
-- others. {mark} is `update_valid` or `delete_valid`.
with recursive outboxd_lock as (
    select {mover_lock} as is_ours
), {read_rows fault is null and (select is_ours from outboxd_lock)}, outboxd_valid as not materialized (
    select * from outboxd_batch where fault is null
), outboxd_appended as (
    {insert_events}
    select {event_values}, null from outboxd_valid order by number
    returning id, ordering_key
), outboxd_marked as (
    {mark}
)
select taken, {assert taken = appended and taken = done and not overtakes}, set_config('outboxd.marked', marked::text, true) is null
from (select count(*) as taken from outboxd_valid) as valid_rows
cross join (select count(*) as appended, {overtakes} as overtakes from outboxd_appended) as appended
cross join (
    select count(*) filter (where not is_pending) as done, coalesce(array_remove(array_agg(marked), null), '{}') as marked
    from outboxd_marked
) as marked

-- part: overtakes
-- True if an event with a key in `outboxd_appended` has got a lower id than an unfinished or DEAD event. The statement sees
-- only events that were committed before it drew its ids, so the sequence must be behind the table, as during a restore.
-- Index: the partial indexes on the ids of unfinished rows, and on the ids of FAILED and DEAD rows.
exists (
    select
    from (select min(id) as first_id from outboxd_appended where {has_key}) as outboxd_new, lateral (
        (select from {table} where status in ('WAITING', 'FAILED') and id > first_id order by id limit 1)
        union all
        (select from {table} where status in ('FAILED', 'DEAD') and id > first_id order by id limit 1)
    ) as outboxd_older
)

-- name: set_batch
-- Stores a batch in a setting of the transaction. `move_rows` then has the same text for each batch, and can be prepared.
-- The statement returns no row. It is no SET, because pg_stat_statements would keep an entry for each batch.
select where set_config('outboxd.batch', {batch}, true) is null

-- part: batch_in_setting
-- Reads the batch that `set_batch` has stored. The subquery keeps the server from parsing the JSON again for each row.
(select current_setting('outboxd.batch')::jsonb)

-- name: assert_not_undone
-- Follows `move_rows` and `deferred_triggers` if the source may have triggers. It fails if a trigger has made a row
-- pending again.
select {assert not is_undone} from (select {is_undone current_setting('outboxd.marked')::text[]} as is_undone) as checked

-- part: assert
-- Fails the statement unless the condition {column} is true. Plain SQL has no RAISE, so a cast fails instead.
(case when {column} then null else 'outboxd will move this batch step by step' end)::int4

-- part: is_valid
-- True if a row of the source is listed in outboxd_valid, which has the rows that `move_rows` appends to the outbox. A
-- ctid can repeat among partitions or child tables, so the whole row version is compared too if the table may have any.
ctid = any (array(select split_part(outboxd_row, ' ', 1)::tid from outboxd_valid))
    and (not {may_have_triggers} or {row_version} in (select outboxd_row from outboxd_valid))

-- part: update_valid
-- Applies the operator's `done` to the source's rows whose events `move_rows` appends to the outbox.
update {source} set {done} where {is_valid} returning {after_update}

-- part: delete_valid
-- Deletes the source's rows whose events `move_rows` appends to the outbox.
delete from {source} where {is_valid} returning {after_delete}

-- name: lock_mover
-- Tries to take the lock for moving rows of this table, and returns false if another relay holds it. This runs first
-- when a batch is moved with several statements instead of the single statement `move_rows`.
select {mover_lock}

-- name: examine
-- Locks the rows of a batch, unless {row_lock} is empty, and returns a state for each row. The state is null if the row
-- can be appended to the outbox as a new event, and otherwise names the obstacle. A null in {batch} stands for a row
-- that is not to be read.
-- Index: the outbox's index on event_id.
with recursive {read_rows true}
select
    case
        when event.fault = 'not_read' then
            case
                when exists (select from {rows_of array[event.outboxd_row]} join {source} on {is_given}) then 'locked'
                else 'changed'
            end
        when event.fault is not null then event.fault
        when {has_event_ids} then (
            select case
                when {is_erased} then 'id_erased'
                when (earlier.event_type::text, earlier.payload::text, earlier.ordering_key::text, earlier.headers::jsonb,
                        earlier.exchange::text, earlier.routing_key::text)
                    is distinct from (event.event_type, event.payload::text, event.ordering_key, event.headers,
                        event.exchange, event.routing_key)
                    then case earlier.status::text when 'PUBLISHED' then 'id_published' else 'id_unsent' end
                when earlier.status::text in ('WAITING', 'FAILED') then 'unfinished'
                else 'finished'
            end
            from {table} as earlier
            where earlier.event_id::text = event.event_id collate "default"
            limit 1
        )
    end as state,
    left(event.event_id, 256) as event_id
from outboxd_batch as event
order by event.number

-- name: resend
-- Prepares the outbox for events that it already has, and that are pending in the source again. If such an event is
-- finished, its row is deleted, so that the statement `append` inserts it with a new row id, in the order of the
-- source. If the event is DEAD, its row stays and becomes due, because later events of its key may be waiting for it.
-- Index: the outbox's index on event_id.
-- $sent_before text[]: event ids
-- $resent text: the new last_error of a DEAD event
with outboxd_deleted as (
    delete from {table}
    where event_id::text = any ($sent_before) and (status::text not in ('WAITING', 'FAILED', 'DEAD')) is true
)
update {table}
set status = 'FAILED', fail_count = 0, available_at = null, last_retried_at = null, last_error = left($resent, {last_error_max})
where event_id::text = any ($sent_before) and (status::text = 'DEAD') is true

-- name: append
-- Appends an event to the outbox for each of the given rows of the source, in the given order. The rows are already
-- locked. An event in $sent_before is left out if the outbox still has a row for it. That is the case if the event was
-- DEAD, because the statement `resend` then makes the existing row due instead of deleting it.
-- Index: the outbox's index on event_id, and as in `overtakes`.
-- $sent_before text[]: the ids of events that were moved to the outbox before, and are to be sent again
-- $resent text: the last_error of the events that are sent again
with outboxd_appended as (
    {insert_events}
    select {event_values}, case when event_id = any ($sent_before) then left($resent, {last_error_max}) end
    from {given_rows}
    cross join lateral (select {source_event} from {source} where {is_given} offset 0) as event
    where event.event_id <> all ($sent_before)
        or not exists (select from {table} as kept where kept.event_id::text = event.event_id collate "default" offset 0)
    order by outboxd_number
    returning id, ordering_key
)
select count(*) as appended, {overtakes} as overtakes from outboxd_appended

-- name: is_on_id
-- Returns whether the given unique index of the outbox, or of one of its partitions, includes the column id.
-- $schema text: the index's schema
-- $index text: the index's name without its schema
-- $outbox text: the outbox's quoted name
select exists (
    select
    from pg_index
    join pg_attribute on attrelid = indrelid and attnum = any (indkey)
    where indexrelid = to_regclass(format('%I.%I', $schema, $index))
        and attname = 'id'
        and coalesce(pg_partition_root(indrelid), indrelid) = $outbox::regclass
)

-- part: after_update
-- Lists the columns that an update returns for each row.
-- `marked` is the new row version. It takes xmin from the transaction, because RETURNING cannot read xmin from a row
-- that moves between partitions with different column layouts.
({pending}) is true as is_pending,
case when {may_have_triggers} then concat_ws(' ', ctid, tableoid, pg_current_xact_id()::xid, pg_relation_filenode(tableoid)) end as marked

-- part: after_delete
-- Lists the columns that a delete returns for each row. They match those of `after_update`.
false as is_pending, null::text as marked

-- name: update
-- Applies the operator's `done` to locked rows. A row is missing from the result if a trigger or a policy has skipped
-- it.
update {source} set {done} from {given_rows} where {is_given} returning outboxd_row as version, {after_update}

-- name: delete
-- Deletes locked rows, and returns the same columns as `update`.
delete from {source} using {given_rows} where {is_given} returning outboxd_row as version, {after_delete}

-- name: deferred_triggers
-- Runs the deferred triggers now instead of at the commit, so that the statement `is_undone` notices if one of them
-- makes a row pending again.
set constraints all immediate

-- name: is_undone
-- Returns whether a trigger has made one of these rows pending again.
-- $rows text[]: the versions of the rows after the operator's `done` was applied to them
select {is_undone $rows}

-- part: is_undone
-- True if an AFTER trigger has made a row pending again after the operator's `done` was applied to it. The array
-- {column} has the row versions that `done` wrote. If one of them is gone, a trigger has changed that row. Only then is
-- the table scanned for a pending row that this transaction wrote.
-- Comparing xmin with this transaction's id is not enough, because a trigger with an EXCEPTION clause writes in a
-- subtransaction, which has a higher id. So a visible row counts as ours if the transaction that wrote it is still in
-- progress. An id at or above the snapshot's xmax counts as ours without that test, because a frozen row can seem to
-- have an id that is not assigned yet, and pg_xact_status fails for such an id.
case
    when exists (select from {rows_of {column}} where not exists (select from {source} where {is_given} offset 0))
        then exists (
            select
            from {source}
            where case
                when age(xmin) > age(pg_current_xact_id()::xid) then false
                when {writer} >= pg_snapshot_xmax(pg_current_snapshot()) then ({pending})
                when pg_xact_status({writer}) = 'in progress' then ({pending})
            end
        )
    else false
end

-- name: stuck_rows_input
-- Stores the input of `stuck_rows` in a setting of the transaction, because a DO block takes no parameters.
-- $input text: JSON
select set_config('outboxd.input', $input, true)

-- name: stuck_rows
-- Finds the pending rows on which one of the operator's expressions fails. It searches input.rows if that is given, and
-- otherwise the whole table. Many rows are tried at once, and only a group that fails is tried row by row. The search
-- runs in the server, where a failure costs no round trip and writes no payload to the log.
do $do$
declare
    input constant jsonb := current_setting('outboxd.input');
    source constant text := input ->> 'source';
    pending constant text := input ->> 'pending';
    one_row constant text := 'select %s from %s where ctid = %L and tableoid = %s';
    attempt constant text := 'select (%s) is null from %s where ctid = any (%L) and case when tableoid = %s then (%s) end';
    candidates text := format('%s where (%s)', source, pending);
    result refcursor := 'outboxd_stuck';
    failures jsonb[] := array[]::jsonb[];
    expression jsonb;
    relation oid;
    places tid[];
    place tid;
    version text;
    key int8;
begin
    -- Run each expression on no rows first. If that fails, no row is at fault, and the error ends the search.
    for expression in select jsonb_array_elements(input -> 'expressions') loop
        execute format(attempt, expression ->> 1, source, array[]::tid[], 0, pending);
    end loop;
    if jsonb_typeof(input -> 'rows') = 'array' then
        candidates := format(
            '(select split_part(it, '' '', 1)::tid as ctid, split_part(it, '' '', 2)::oid as tableoid
              from jsonb_array_elements_text(%L) as it) as given',
            input -> 'rows'
        );
    else
        begin
            execute 'select count(*) from ' || candidates;
        exception when others then
            candidates := source;
        end;
    end if;
    for relation, places in execute
        format('select tableoid, array_agg(ctid) from %s group by 1, floor((ctid::text::point)[0] / 16)', candidates)
    loop
        for expression in select jsonb_array_elements(input -> 'expressions') loop
            begin
                execute format(attempt, expression ->> 1, source, places, relation, pending);
            exception when others then
                foreach place in array places loop
                    begin
                        execute format(attempt, expression ->> 1, source, array[place], relation, pending);
                    exception when others then
                        places := array_remove(places, place);
                        execute format(one_row, $row${row_version}$row$, source, place, relation) into version;
                        begin
                            execute format(one_row, input ->> 'key', source, place, relation) into key;
                        exception when others then
                            key := null;
                        end;
                        failures := failures || jsonb_build_array(version, key, expression ->> 0, sqlstate);
                    end;
                end loop;
            end;
        end loop;
        exit when cardinality(failures) > (input ->> 'rows_max')::int4;
    end loop;
    open result for
        select it ->> 0 as version, (it ->> 1)::int8 as key, it ->> 2 as setting, it ->> 3 as code
        from unnest(failures) as it
        where it ->> 0 is not null;
end
$do$

-- name: stuck_rows_output
-- Returns the rows that `stuck_rows` has found.
fetch all from outboxd_stuck

-- name: take_bytes
-- Lets the outbox store any bytes as a payload. The relay never runs this statement, but suggests it to the operator.
alter table {table} alter payload type bytea using convert_to(payload::text, 'UTF8')

-- name: row_name
-- Returns an expression that describes a row to the operator as a condition, such as id = '7'.
-- $source text: the source's quoted name
select coalesce(
    string_agg(
        format('%L || quote_nullable(left(%I::text, 200))', quote_ident(attname) || ' = ', attname),
        ' || '' and '' || ' order by attnum
    ),
    'format(''ctid = %L'', ctid)'
)
from pg_attribute
left join pg_index on indrelid = attrelid and indisprimary
where attrelid = $source::regclass and coalesce(attnum = any (indkey), lower(attname) = 'id')

-- name: row_names
-- Returns for each given row a condition with which the operator can find it, or null if the row has changed. {row_name}
-- is the result of the statement `row_name`.
select (select {row_name} from {source} where {is_given}) as name from {given_rows} order by outboxd_number
