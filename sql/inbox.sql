-- These statements work on the inbox, in which consumers record the events that they have handled.

-- name: first_time
-- Records in the caller's transaction that a consumer handles an event. No row is inserted if the event is already
-- recorded. If another transaction is recording the same event, the statement waits, and inserts the row only if that
-- transaction rolls back.
-- Index: primary key.
-- $consumer text
-- $event_id text
insert into event_inbox (consumer, event_id)
values ($consumer, $event_id)
on conflict do nothing

-- name: lock
-- Lets only one `init` of the inbox run at a time, because `create table if not exists` fails while another session is
-- creating the same table.
-- Locks: an advisory lock, until the transaction ends. The statement waits for it.
select pg_advisory_xact_lock(hashtextextended('outboxd init event_inbox', 0))

-- name: state
-- Returns the database's time $age seconds ago, and whether this role may record a purge. The second value is null if
-- the table event_inbox_purged is missing, because an older `init` created the inbox.
-- Locks: none.
-- $age float8: how many seconds to go back
select
    clock_timestamp() - make_interval(secs => $age) as moment,
    bool_and(has_table_privilege(to_regclass('event_inbox_purged'), privilege)) as may_record
from unnest(array['select', 'insert', 'update']) as privilege

-- name: ranges
-- Finds the old rows in one scan, and returns the first and the last ctid of each batch. A batch that searched for its
-- own rows would read the table from its start. The ranges only say where to look, so a ctid may be outdated.
-- Index: none. Locks: none.
-- $before timestamptz
-- $rows_max int8
-- $batch_rows int8
select array[min(place), max(place)]::text[] as places
from (
    select place, (row_number() over (order by place) - 1) / $batch_rows as batch
    from (select ctid as place from event_inbox where received_at < $before limit $rows_max) as found
) as numbered
group by batch
order by batch

-- name: purge
-- Deletes a batch of old rows. A ctid can repeat among partitions, so it identifies a row only together with the
-- tableoid.
-- Index: none, unless event ids are given. Locks: the deleted rows. Rows that are already locked are skipped.
-- $before timestamptz
-- $rows_max int8
-- $ctids text[]: if not null, only the rows between these two ctids are read
-- $consumer text: if not null, only this consumer's rows with the given event ids are deleted
-- $event_ids text[]
with free as materialized (
    select tableoid as part, ctid as place
    from event_inbox
    where received_at < $before
        and ($ctids is null or ctid between $ctids[1]::tid and $ctids[2]::tid)
        and ($consumer is null or (consumer = $consumer and event_id = any($event_ids)))
    limit $rows_max
    for update skip locked
)
delete from event_inbox
where ctid = any(array(select place from free)) and (tableoid, ctid) in (select part, place from free)

-- name: old
-- Lists the next old rows in the order of the primary key, grouped by consumer. The order lets a purge continue after
-- the last listed row. Otherwise rows that cannot be deleted would be listed again and again.
-- Index: primary key. Locks: none.
-- $before timestamptz
-- $rows_max int8
-- $consumer text: the list begins after the row with this consumer and event id
-- $event_id text
select consumer::text, array_agg(event_id::text order by event_id) as event_ids
from (
    select consumer, event_id
    from event_inbox
    where received_at < $before and (consumer, event_id) > ($consumer, $event_id)
    order by consumer, event_id
    limit $rows_max
) as page
group by page.consumer
order by page.consumer

-- name: purge_record
-- Records that rows before a time are about to be purged.
-- Locks: the table's only row.
-- $before timestamptz
insert into event_inbox_purged (received_before)
values ($before)
on conflict (only_row) do update
set received_before = greatest(event_inbox_purged.received_before, excluded.received_before)

-- name: purged
-- Returns the time up to which the inbox was purged, in seconds since 1970, or null if it was never purged.
-- Locks: none.
select date_part('epoch', max(received_before)) as purged from event_inbox_purged

-- name: page
-- Returns one page of a consumer's inbox. Times are in seconds since 1970.
-- Index: primary key. Locks: none.
-- $consumer text
-- $after text: the page begins after this event id
-- $page_rows int8
select event_id, date_part('epoch', received_at::timestamptz) as received, {skip_reason} is not null as is_given_up
from event_inbox
where consumer = $consumer and event_id > $after
order by event_id
limit $page_rows

-- part: skip_reason
-- Yields why a person has given a row's event up, or null if the consumer has handled it. In an inbox without that column,
-- the code replaces this part with null.
skip_reason

-- name: reasons
-- Returns each of the given event ids that has a row of the consumer, with the row's `skip_reason`.
-- Index: primary key. Locks: none.
-- $consumer text
-- $event_ids text[]
select wanted.event_id, reason
from unnest($event_ids) as wanted (event_id)
cross join lateral (
    select {skip_reason} as reason from event_inbox where consumer = $consumer and event_id = wanted.event_id limit 1
) as found

-- name: wait_for_handler
-- Lets `give_up` wait this long for a consumer that is handling one of the events, and that may still commit.
set local lock_timeout = '5s'

-- name: give_up
-- Records events as given up, and returns their ids. An event that has a row already is left out.
-- Index: primary key. Locks: the new rows. The statement waits for a transaction that is inserting the same row.
-- $consumer text
-- $event_ids text[]
-- $reason text
with inserted as (
    insert into event_inbox (consumer, event_id, skip_reason)
    select $consumer, event_id, $reason from unnest($event_ids) as event_id order by event_id
    on conflict do nothing
    returning event_id
)
select array(select event_id::text from inserted) as ids

-- name: handled
-- Returns each of the given event ids that the consumer has handled, and when it has, in seconds since 1970.
-- Index: primary key. Locks: none.
-- The LIMIT forces one look-up for each id. Without statistics the planner may read all rows of the consumer.
-- $consumer text
-- $event_ids text[]
select {ids_and_times}
from unnest($event_ids) as wanted (event_id)
cross join lateral (select received_at from event_inbox where consumer = $consumer and event_id = wanted.event_id limit 1) as found

-- name: handled_by_any
-- Works like `handled`, for whichever of the first consumers has handled an event.
-- Index: primary key, with one look-up for each id and consumer. Locks: none.
-- $event_ids text[]
with recursive {first_consumers}
select {ids_and_times}
from unnest($event_ids) as wanted (event_id)
cross join lateral (
    select received_at
    from consumers, lateral (select received_at from event_inbox where consumer = name and event_id = wanted.event_id limit 1) as own
    limit 1
) as found

-- part: ids_and_times
-- Lists the result of `handled`.
coalesce(array_agg(wanted.event_id), '{}') as ids,
coalesce(array_agg(coalesce(date_part('epoch', received_at::timestamptz), 'infinity')), '{}') as times

-- part: first_consumers
-- Defines a recursive table expression with the first consumers by name. Its last row may have no name.
-- Index: primary key, with one look-up for each consumer, however many rows it has.
-- $consumers_max int4
consumers (name, number) as (
    select (select consumer from event_inbox order by consumer limit 1), 1
    union all
    select (select consumer from event_inbox where consumer > name order by consumer limit 1), number + 1
    from consumers
    where name is not null and number < $consumers_max
)

-- name: access
-- Returns whether the inbox and the table of its cutoff exist, whether the role may read a column skip_reason, and whether
-- row security applies to the role on the inbox.
-- Reads the catalog only.
select
    inbox is not null as has_inbox,
    to_regclass('event_inbox_purged') is not null as has_cutoff,
    exists (
        select
        from pg_attribute
        where attrelid = inbox and attname = 'skip_reason' and not attisdropped and has_column_privilege(attrelid, attnum, 'select')
    ) as has_skip_reason,
    coalesce(row_security_active(inbox), false) as has_row_security
from to_regclass('event_inbox') as inbox

-- name: records
-- Lists the first consumers by name and those in $named, each with the time at which it has handled an event, or null. Only
-- the first consumers have a number. Each row also has the inbox's cutoff, which {cutoff} yields.
-- Index: primary key, with two look-ups for each consumer, however many rows it has. Locks: none.
-- $event_id text
-- $named text[]
with recursive {first_consumers}
select name, number, {time receipt.received_at} as handled_at, {age receipt.received_at} as handled_age, reason,
    {time purged.cutoff} as cutoff, {age purged.cutoff} as cutoff_age
from (
    select name, min(number) as number
    from (select name::text, number from consumers where name is not null union all select unnest($named), null) as both_kinds
    group by name
) as listed
cross join (select ({cutoff})::timestamptz as cutoff) as purged
left join lateral (
    select received_at, {skip_reason} as reason from event_inbox where consumer = name and event_id = $event_id limit 1
) as receipt on true
order by name

-- name: cutoff
-- Yields the time up to which the inbox was purged, for `records`. Locks: none.
select max(received_before) from event_inbox_purged
