-- Moves rows of an application's table into the outbox. `src/source/mod.rs` defines the words, and has an example.
--
-- A source need not have a key or an index. So one scan lists many rows, and each batch then finds its rows by ctid.
--
-- The placeholders are of four kinds:
--   The operator's SQL, from the keys of the [[source]] with the same names: {pending}, {done}, {order_by}, {event_id},
--     {event_type}, {payload}, {ordering_key}, {headers}, {exchange}, {routing_key}, {created_at}, {available_at} and
--     {expired_at}. Our names that share a scope with that SQL begin with outboxd_, so that they hide none of its columns.
--   Values from the catalog, which `describe` reads: {source_oid}, {id_seed}, {payload_type}, {event_type_type},
--     {event_id_max}, {row_name}, {written_at}, {may_have_triggers} and {outbox_takes_bytes}. Those of the outbox alone,
--     {payload_text} and {last_error_max}, are the same as in a claim.
--   Values from the settings and the caller: the source's table {source}, the outbox {table}, {has_event_ids} and
--     {batch_bytes}; and for one batch {batch}, {batch_rows}, {row_lock} and {mark}.
--   Parts. Every other placeholder is a section of this file that begins with "part:". In a part, {column} is the
--     argument that follows the part's name where it is used.

-- part: row_version
-- Names one version of a row. A ctid alone repeats among partitions, and after a vacuum. VACUUM FULL moves rows and keeps
-- their xmin, but gives the table a new file.
concat_ws(' ', ctid, tableoid, xmin, pg_relation_filenode(tableoid))

-- part: rows_of
-- The row versions in the array {column}, in their order, each with its ctid. The ctid is computed here and not where it is
-- compared, because split_part is not leakproof: under a row-security policy, that comparison would scan the table.
(
    select outboxd_row, outboxd_number, split_part(outboxd_row, ' ', 1)::tid as outboxd_ctid
    from unnest({column}) with ordinality as versions (outboxd_row, outboxd_number)
    offset 0
) as outboxd_given

-- part: given_rows
-- The rows of a batch, in their order.
-- $rows text[]: row versions
{rows_of $rows}

-- part: is_given
-- Finds one of `given_rows`, unless it has changed since it was listed.
ctid = outboxd_ctid and {row_version} = outboxd_row

-- part: is_pending
-- CASE keeps the expression away from rows on which it fails. Without such rows the planner sees the bare expression,
-- and can use a partial index.
-- $unlistable text[]: row versions
case when cardinality($unlistable) = 0 or {row_version} <> all ($unlistable) then ({pending}) end

-- part: writer
-- The 64-bit id of the transaction that wrote a row, if that is not older than the current transaction.
(pg_current_xact_id()::text::int8 + age(pg_current_xact_id()::xid) - age(xmin))::text::xid8

-- part: key_hash
-- Keys may be long. Two keys with one hash only wait for each other.
hashtextextended(({ordering_key})::text collate "C", 0)

-- part: source_payload
-- The payload in the outbox's type. An oid stands for its large object. COALESCE turns a domain into its base type.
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
-- Identifies a row version, alike on a server and on its physical standbys. The row's content is included because a promoted
-- standby uses lost transaction ids and ctids again, and so do servers that were cloned from one backup.
sha256(convert_to(concat_ws(' ', {id_seed}, {row_version}, row({source}.*)), 'SQL_ASCII'))

-- part: default_event_id
-- The id is a valid ULID, since hexadecimal digits belong to that alphabet. It begins with xmin, so that new ids are close together
-- in an index.
upper(lpad(to_hex(xmin::text::int8), 9, '0') || left(encode({row_hash}, 'hex'), 17))

-- part: source_event
-- A row as an event. Serialisers write "no headers" as a JSON null, or in PHP as an empty list.
coalesce(nullif(({event_id})::text, ''), {default_event_id}) as event_id,
({event_type})::text as event_type,
{source_payload} as payload,
({ordering_key})::text as ordering_key,
nullif(nullif(({headers})::jsonb, 'null'), '[]') as headers,
({exchange})::text as exchange,
({routing_key})::text as routing_key,
coalesce(({created_at})::timestamptz, statement_timestamp()) as created_at,
({available_at})::timestamptz as available_at,
({expired_at})::timestamptz as expired_at

-- part: event_fault
-- Says why `event` cannot be appended, and is null if it can. Rows without a fault are called valid below.
case
    when event.event_id is null then 'not_read'
    when coalesce(event.event_type, '') = '' then 'no_type'
    when event.payload is null then 'no_payload'
    when octet_length(event.ordering_key) > 1024 then 'long_key'
    when octet_length(event.event_id) > 255 then 'long_id'
    when length(event.event_id) > {event_id_max} then 'narrow_id'
end

-- part: read_rows
-- Locks the rows of {batch}, a JSON array of row versions, and reads them as events. It goes from one row to the next for as
-- long as the condition {column} holds for the row before. A payload's size is known only once it is computed, and only
-- recursion can stop at a sum. The result, outboxd_batch, has at least one row, and more only within {batch_bytes}.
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
        where number < {batch_rows} and bytes < {batch_bytes} and {column}
        offset 0
    ) as outboxd_given
    left join lateral (
        select {source_event}
        from {source}
        where ctid = split_part(outboxd_row, ' ', 1)::tid and case when {row_version} = outboxd_row then ({pending}) end
        offset 0 {row_lock}
    ) as event on true
), outboxd_batch as not materialized (
    select * from outboxd_read where number = 1 or number > 1 and bytes <= {batch_bytes}
)

-- part: insert_events
-- A query must follow that selects `event_values` and last_error.
insert into {table} (
    event_id, event_type, payload, status, fail_count, ordering_key, headers, exchange, routing_key,
    created_at, available_at, expired_at, last_error
)

-- part: event_values
-- These values fill the columns of `insert_events`, except for last_error.
event_id, event_type::{event_type_type}, payload, 'WAITING', 0, ordering_key, headers, exchange, routing_key,
created_at, available_at, expired_at

-- part: mover_lock
-- This lock allows one mover for each table at a time, until its transaction ends.
pg_try_advisory_xact_lock(hashtext('outboxd source'), {source_oid}::oid::int4)

-- name: limits
-- Follows the session's `begin`. While a mover waits for a lock, others may wait for those it has, so it soon gives up.
-- The memory lets `list` keep its first rows instead of sorting all.
set local lock_timeout = '50ms';
set local work_mem = '32MB';
set local jit = off

-- name: commit
-- Commits that notify queue for one lock of the whole server, and lock_timeout applies to that wait too. Beside busy writers
-- it takes longer than `limits` allows.
set local lock_timeout = '5s';
commit

-- name: read_only
-- Comes before the transaction's first query.
set transaction read only

-- name: by_ctid
-- Leaves the planner only a loop over `given_rows`, whatever the statistics say.
set local enable_seqscan = off;
set local enable_hashjoin = off;
set local enable_mergejoin = off

-- name: tables
-- The tables of a name, with a row also for each matching schema that lacks the table. Locks: none.
-- $schema text: with * for any characters; null for the search path
-- $name text: the table's own name
select
    nspname::text as schema,
    quote_literal(nspname) as literal,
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
-- Sent for many tables at once. The expressions are only parsed, so that a renamed column shows while nothing is pending.
-- The rollback releases the locks on this table, its partitions and their indexes. The locks of many tables together could
-- fill the server's lock table, and fail the application's transactions.
savepoint outboxd_has_pending;
select exists (
    select
        ({event_id}), ({event_type}), ({payload}), ({ordering_key}), ({headers}), ({exchange}), ({routing_key}),
        ({created_at}), ({available_at}), ({expired_at})
    from {source}
    where ({pending})
    order by {order_by}
);
rollback to savepoint outboxd_has_pending;
release savepoint outboxd_has_pending

-- name: describe
-- Reads what the other statements need to know of both tables. The booleans are the fields of `TableFacts`. Each other
-- column is the value of the placeholder with its name.
-- $source text: quoted
-- $outbox text: quoted
-- $order_by text: the operator's
-- $pending text: the operator's
-- $has_ids bool: whether the source gives event ids
select
    source.oid::text as source_oid,
    -- Keeps the default event ids of different servers, databases and sources apart.
    quote_literal(concat_ws(' ', (pg_control_system()).system_identifier, current_database(), $pending)) as id_seed,
    -- `move_rows` cannot write a table with rules. It also relies on a unique index to notice an id that the outbox has already.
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
    source.relkind = 'p' as is_partitioned,
    has_any_column_privilege(source.oid, 'update') as may_update,
    -- Yields a condition that finds the row.
    coalesce(
        (
            select string_agg(
                format('%L || quote_nullable(left(%I::text, 200))', quote_ident(attname) || ' = ', attname),
                ' || '' and '' || ' order by attnum
            )
            from pg_attribute
            left join pg_index on indrelid = attrelid and indisprimary
            where attrelid = source.oid and coalesce(attnum = any (indkey), lower(attname) = 'id')
        ),
        'format(''ctid = %L'', ctid)'
    ) as row_name,
    -- Tells a row's age where created_at is not set. A time in the future would report every backlog as new.
    coalesce(
        (
            select quote_ident(attname)
            from pg_attribute
            cross join lateral (select lower(attname) = any (regexp_split_to_array(lower($order_by), '[",[:space:]]'))) as it (orders)
            where attrelid = source.oid
                and atttypid in ('timestamptz'::regtype, 'timestamp'::regtype)
                and (orders or attnotnull and attname !~* 'expir|until|deadline' or attname ~* 'creat|occur|insert')
            order by orders desc, attname ~* 'creat|occur|insert' desc, attnum
            limit 1
        ),
        'null'
    ) as written_at
from pg_class as source
join pg_class as outbox on outbox.oid = $outbox::regclass
join pg_attribute as payload on (payload.attrelid, payload.attname) = ($outbox::regclass, 'payload')
join pg_attribute as event_type on (event_type.attrelid, event_type.attname) = ($outbox::regclass, 'event_type')
join pg_attribute as event_id on (event_id.attrelid, event_id.attname) = ($outbox::regclass, 'event_id')
where source.oid = $source::regclass and source.oid <> $outbox::regclass and source.relkind in ('r', 'p')

-- name: cascade
-- The tables from which foreign keys delete rows when a row of the source is deleted, by any path, each with the last key on
-- that path. A partition is also listed under the names of the tables that it is a part of.
-- $source text: quoted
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
-- Lists the first pending rows that are not held. Ties go by the writing transaction, then by the statement within it (cmin),
-- then by the place in the table. That place alone is not enough, because a small row may fill a gap on an earlier page.
-- Index: one on `order_by` where `pending`, if there is one. Locks: no rows.
-- $held_rows text[]: row versions
-- $held_keys int8[]: hashes
-- $rows_max int8
select {row_version} as version, outboxd_key as key
from (
    select ctid, tableoid, xmin, {key_hash} as outboxd_key
    from {source}
    where {is_pending}
        and (cardinality($held_rows) = 0 or {row_version} <> all ($held_rows))
        and (cardinality($held_keys) = 0 or case when {is_pending} then {key_hash} <> all ($held_keys) end is not false)
    order by {order_by}, age(xmin) desc, cmin::text::int8, ctid
    limit $rows_max
) as listed

-- name: busy_keys
-- Finds the ordering keys that have many of the outbox's newest unfinished events. Their hashes are as in `key_hash`.
-- Index: unfinished. Locks: no rows.
-- $newest int8: how many events to count
-- $busy_min int8: the events that make a key busy
select coalesce(array_agg(hash), '{}') as hashes, coalesce(sum(events), 0)::int8 as events
from (
    select hashtextextended(ordering_key::text collate "C", 0) as hash, count(*) as events
    from (select ordering_key from {table} where status in ('WAITING', 'FAILED') order by id desc limit $newest) as newest
    where ordering_key is not null
    group by 1
    having count(*) >= $busy_min
) as busy

-- name: move_rows
-- Moves a batch in one round trip, and returns the number of its rows. It stops before the first row that is locked, has
-- changed or cannot become an event, and takes no row if another relay is moving rows of the table. It fails if the outbox has an id already,
-- or if a row is not appended or stays pending. {mark} is `update_valid` or `delete_valid`.
with recursive outboxd_lock as (
    select {mover_lock} as is_ours
), {read_rows fault is null and (select is_ours from outboxd_lock)}, outboxd_valid as not materialized (
    select * from outboxd_batch where fault is null
), outboxd_appended as (
    {insert_events}
    select {event_values}, null from outboxd_valid order by number
    returning 1
), outboxd_marked as (
    {mark}
)
select taken, {assert taken = appended and taken = done}, set_config('outboxd.marked', marked::text, true) is null
from (select count(*) as taken from outboxd_valid) as valid_rows
cross join (select count(*) as appended from outboxd_appended) as appended
cross join (
    select count(*) filter (where not is_pending) as done, coalesce(array_remove(array_agg(marked), null), '{}') as marked
    from outboxd_marked
) as marked;
set constraints all immediate;
select {assert not is_undone} from (select {is_undone current_setting('outboxd.marked')::text[]} as is_undone) as checked

-- part: assert
-- Fails the statement unless the condition {column} is true. Plain SQL has no RAISE, so a cast fails instead.
(case when {column} then null else 'outboxd will move this batch step by step' end)::int4

-- part: is_valid
-- Finds the rows of outboxd_valid, in one scan. The ctid is enough, unless the table has partitions or children.
ctid = any (array(select split_part(outboxd_row, ' ', 1)::tid from outboxd_valid))
    and (not {may_have_triggers} or {row_version} in (select outboxd_row from outboxd_valid))

-- part: update_valid
-- Marks the rows that `move_rows` appends.
update {source} set {done} where {is_valid} returning {after_update}

-- part: delete_valid
-- Deletes the rows that `move_rows` appends.
delete from {source} where {is_valid} returning {after_delete}

-- name: lock_mover
-- Returns false if another relay is moving rows of this table. A batch that is moved step by step begins with it.
select {mover_lock}

-- name: examine
-- Locks the rows of a batch, unless {row_lock} is empty, and says for each whether it can become an event. A null is no row.
-- Index: the outbox's on event_id.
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
                when (earlier.event_type::text, earlier.payload::text, earlier.ordering_key::text, earlier.headers::jsonb,
                        earlier.exchange::text, earlier.routing_key::text)
                    is distinct from (event.event_type, event.payload::text, event.ordering_key, event.headers,
                        event.exchange, event.routing_key) then 'id_taken'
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
-- Makes room for events that are sent again: `append` gives them new row ids, so that their order is the source's.
-- A DEAD event becomes due in its place instead, because later events of its key may be waiting for it.
-- $sent_before text[]: event ids
-- $resent text: for last_error
with deleted as (
    delete from {table} where event_id::text = any ($sent_before) and status::text not in ('WAITING', 'FAILED', 'DEAD')
)
update {table}
set status = 'FAILED', fail_count = 0, available_at = null, last_retried_at = null, last_error = left($resent, {last_error_max})
where event_id::text = any ($sent_before) and status::text = 'DEAD'

-- name: append
-- Appends the events of locked rows, in their order.
-- $sent_before text[]: event ids; those that `resend` has kept are left out
-- $resent text: their last_error
{insert_events}
select {event_values}, case when event_id = any ($sent_before) then left($resent, {last_error_max}) end
from {given_rows}
cross join lateral (select {source_event} from {source} where {is_given} offset 0) as event
where event.event_id <> all ($sent_before)
    or not exists (select from {table} as kept where kept.event_id::text = event.event_id collate "default" offset 0)
order by outboxd_number

-- name: is_on_id
-- Whether a unique index of the outbox, or of one of its partitions, includes the column id.
-- $schema text: the index's
-- $index text: its own name
-- $outbox text: quoted
select exists (
    select
    from pg_index
    join pg_attribute on attrelid = indrelid and attnum = any (indkey)
    where indexrelid = to_regclass(format('%I.%I', $schema, $index))
        and attname = 'id'
        and coalesce(pg_partition_root(indrelid), indrelid) = $outbox::regclass
)

-- part: after_update
-- The columns that an update returns for each row.
-- `marked` is the new row version. It takes xmin from the transaction, because RETURNING cannot read xmin from a row that
-- moves between partitions with different column layouts.
({pending}) is true as is_pending,
case when {may_have_triggers} then concat_ws(' ', ctid, tableoid, pg_current_xact_id()::xid, pg_relation_filenode(tableoid)) end as marked

-- part: after_delete
-- A deleted row has the same columns as an updated one.
false as is_pending, null::text as marked

-- name: update
-- Marks locked rows. A row is missing from the result if a trigger or a policy has skipped it.
update {source} set {done} from {given_rows} where {is_given} returning outboxd_row as version, {after_update}

-- name: delete
-- Deletes locked rows, and returns the same columns as `update`.
delete from {source} using {given_rows} where {is_given} returning outboxd_row as version, {after_delete}

-- name: deferred_triggers
-- Runs them now instead of at the commit, so that `is_undone` sees what they do.
set constraints all immediate

-- name: is_undone
-- Asks whether a trigger has made one of these rows pending again.
-- $rows text[]: the marked row versions
select {is_undone $rows}

-- part: is_undone
-- Whether an AFTER trigger has made one of the marked row versions in the array {column} pending again. It scans the table only
-- if a trigger has changed a marked row at all.
-- A trigger with an EXCEPTION clause writes in a subtransaction, whose id is higher than the transaction's own. A visible row
-- is ours if its writer is still in progress. pg_xact_status fails for an id from the future, which a frozen row can seem
-- to have, so it is not asked for ids beyond the snapshot.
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
-- DO takes no parameters, so `stuck_rows` reads them from a setting of the transaction.
-- $input text: JSON
select set_config('outboxd.input', $input, true)

-- name: stuck_rows
-- Finds the pending rows on which an expression fails: among input.rows, or else in the whole table. It tries many rows
-- at once, and one by one only where that fails. In the server, a failure costs no round trip and logs no payload.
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
    -- An expression that fails without any row is no row's fault.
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
-- What `stuck_rows` has found.
fetch all from outboxd_stuck

-- name: take_bytes
-- For the operator to run.
alter table {table} alter payload type bytea using convert_to(payload::text, 'UTF8')

-- name: row_names
-- For each given row a condition that finds it; null if it has changed.
select (select {row_name} from {source} where {is_given}) as name from {given_rows} order by outboxd_number
