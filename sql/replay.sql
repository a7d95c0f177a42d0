-- These statements fetch the events of a replay, and keep its checkpoint.

-- name: sizes
-- Returns how many bytes each of the given rows brings into memory when it is fetched. The size of a JSON value is known
-- only once it is converted to text, which is slow. So the size is null for the rows after the first $bytes_max stored bytes.
-- Index: primary key. Locks: none.
-- $ids int8[]
-- $bytes_max int8
select id::bigint, case when coalesce(stored_before, 0) <= $bytes_max then {size} end as size
from (
    select id, payload, headers, sum(pg_column_size(payload)::int8 + coalesce(pg_column_size(headers), 0)) over (
        order by outbox.id rows between unbounded preceding and 1 preceding
    ) as stored_before
    from {table} as outbox
    where id = any($ids)
) as outbox
order by outbox.id

-- name: fetch
-- Fetches each of the given rows that is still PUBLISHED.
-- Index: primary key. Locks: none.
-- $ids int8[]
select {fetched}
from {table} as outbox, (select true as fits) as always
where outbox.id = any($ids) and (status::text = 'PUBLISHED') is true
order by outbox.id

-- name: lock
-- Lets one replay at a time send from an outbox to a queue.
-- Locks: an advisory lock. The statement waits for it until lock_timeout. The lock belongs to the transaction, so it
-- works through a pooler.
-- $table text: the outbox's quoted name
-- $vhost text
-- $queue text
-- $idle_ms text: the setting claim_max_idle, in milliseconds
select
    set_config('idle_in_transaction_session_timeout', $idle_ms, true),
    pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'outboxd replay', to_regclass($table)::oid, $vhost, $queue), 0))

-- name: table
-- Returns whether this role may read and write checkpoints, or null if the checkpoint table is missing. It also counts as
-- missing if the search path leads to the checkpoint table of another schema's outbox.
-- Locks: none.
-- $table text: the quoted name of the checkpoint table
-- $outbox text: the outbox's quoted name
select bool_and(has_table_privilege(to_regclass($table), privilege)) as is_usable
from unnest(array['select', 'insert', 'update', 'delete']) as privilege
where not exists (
    select
    from pg_class as own
    join pg_class as other on other.relname = own.relname and other.oid <> own.oid
    where own.oid = to_regclass($outbox) and other.relnamespace = (select relnamespace from pg_class where oid = to_regclass($table))
)

-- name: read
-- Returns the checkpoint of a replay that was interrupted.
-- Index: primary key. Locks: none.
-- $vhost text
-- $queue text
-- $selection text
select date_part('epoch', began_at) as began, after_id, last_id, refused, held_back, held_keys
from {replays}
where (vhost, queue, selection) = ($vhost, $queue, $selection)

-- name: save
-- Writes a replay's checkpoint.
-- Index: primary key. Locks: its row.
-- $vhost text
-- $queue text
-- $selection text
-- $began float8: in seconds since 1970
-- $after_id int8
-- $last_id int8
-- $refused int8
-- $held_back int8
-- $held_keys text[]
insert into {replays} (vhost, queue, selection, began_at, after_id, last_id, refused, held_back, held_keys)
values ($vhost, $queue, $selection, to_timestamp($began), $after_id, $last_id, $refused, $held_back, $held_keys)
on conflict (vhost, queue, selection) do update
set began_at = excluded.began_at, after_id = $after_id, last_id = $last_id,
    refused = $refused, held_back = $held_back, held_keys = $held_keys

-- name: finish
-- Deletes the checkpoint of a replay that has ended.
-- Index: primary key. Locks: its row.
-- $vhost text
-- $queue text
-- $selection text
delete from {replays} where (vhost, queue, selection) = ($vhost, $queue, $selection)

-- name: forget
-- Deletes all checkpoints of a queue that no longer exists.
-- Index: primary key. Locks: their rows.
-- $vhost text
-- $queue text
delete from {replays} where (vhost, queue) = ($vhost, $queue)
