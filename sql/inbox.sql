-- The consumer's inbox.

-- name: first_time
-- Writes down that a consumer handles an event, in the caller's transaction; no row when it is written down already.
-- By the primary key. Waits for another transaction that writes the same: it is the first time if that one is rolled
-- back.
-- $consumer text
-- $event_id text
insert into event_inbox (consumer, event_id)
values ($consumer, $event_id)
on conflict do nothing

-- name: lock
-- Lets one `init` of the inbox work at a time: `create table if not exists` fails when another one is creating it.
-- Locks: an advisory one, until the transaction ends; waited for.
select pg_advisory_xact_lock(hashtextextended('outboxd init event_inbox', 0))

-- name: state
-- The inbox's time, and whether this role may record a purge: null if an older `init` made the inbox without that table.
-- Locks: none.
-- $age float8: how many seconds to go back
select
    clock_timestamp() - make_interval(secs => $age) as moment,
    bool_and(has_table_privilege(to_regclass('event_inbox_purged'), privilege)) as may_record
from unnest(array['select', 'insert', 'update']) as privilege

-- name: purge
-- Deletes some old rows. A ctid repeats among partitions, so it names a row only together with the tableoid.
-- Scans the table, unless rows are named. Locks: the rows that it deletes; skips those that are locked.
-- $before timestamptz
-- $rows_max int8
-- $consumer text: with the event ids, only these rows; null for any
-- $event_ids text[]
with free as materialized (
    select tableoid as part, ctid as place
    from event_inbox
    where received_at < $before and ($consumer is null or (consumer = $consumer and event_id = any($event_ids)))
    limit $rows_max
    for update skip locked
)
delete from event_inbox
where ctid = any(array(select place from free)) and (tableoid, ctid) in (select part, place from free)

-- name: old
-- The next old rows, by consumer. A purge needs this order to get past rows that it cannot delete.
-- Index: primary key. Locks: none.
-- $before timestamptz
-- $rows_max int8
-- $consumer text: with the event id, the row to begin after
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
-- Up to when the inbox was purged, in seconds since 1970; null if never.
-- Locks: none.
select date_part('epoch', max(received_before)) as purged from event_inbox_purged

-- name: page
-- One page of a consumer's inbox. Times are in seconds since 1970.
-- Index: primary key. Locks: none.
-- $consumer text
-- $after text: an event id
-- $page_rows int8
select event_id, date_part('epoch', received_at::timestamptz) as received
from event_inbox
where consumer = $consumer and event_id > $after
order by event_id
limit $page_rows

-- name: handled
-- Which of these events a consumer has handled.
-- Index: primary key. Locks: none.
-- The LIMIT forces one look-up for each id. Without statistics the planner may read all rows of the consumer.
-- $consumer text
-- $event_ids text[]
select array(
    select wanted.event_id
    from unnest($event_ids) as wanted (event_id)
    cross join lateral (select from event_inbox where consumer = $consumer and event_id = wanted.event_id limit 1) as found
) as ids
