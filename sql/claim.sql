-- Claim: lock due rows, and fetch those whose turn it is.

-- name: begin
-- Opens a claim's transaction. The row locks taken in it are the lease, and these limits are the lease's length:
-- the server itself ends a claim whose relay was frozen, or whose host or network vanished.
--
-- SET LOCAL, because a transaction pooler drops or refuses settings of the session. READ COMMITTED by name,
-- because a role's default may be stricter, and a claim would then fail with 40001 beside another relay.
-- The plan must not depend on statistics: on a table that was never analysed the planner would sort the whole
-- backlog for each claim. Switching the alternatives off leaves the walk along the index of unfinished rows.
begin isolation level read committed read write;
set local statement_timeout = '15s';
set local lock_timeout = '2s';
set local idle_in_transaction_session_timeout = {claim_max_idle_ms};
set local tcp_keepalives_idle = 10;
set local tcp_keepalives_interval = 5;
set local tcp_keepalives_count = 3;
set local tcp_user_timeout = '10s';
set local time zone {time_zone};
set local enable_sort = off;
set local enable_bitmapscan = off;
set local enable_hashjoin = off;
set local enable_mergejoin = off;
set local enable_seqscan = off;
set local jit = off;
-- Takes the table lock that the settle will need. Otherwise CREATE INDEX could get its lock in between: the settle would wait
-- for it, and an ALTER TABLE in the same migration would deadlock. Unlike LOCK TABLE this works with privileges on
-- columns, and unlike an UPDATE it fires no trigger.
explain (costs off) update {table} set status = status where false;
-- Only PostgreSQL 17 and later have this limit. It would end a claim that is waiting for its confirms.
select set_config('transaction_timeout', '0', true) where current_setting('transaction_timeout', true) is not null

-- name: touch
-- Keeps an open claim alive. Says whether the role may run `blocks_migration`, whose failure would end the claim.
select has_table_privilege('pg_catalog.pg_locks', 'select')
    and has_function_privilege('pg_catalog.pg_lock_status()', 'execute')
    and has_function_privilege('pg_catalog.pg_blocking_pids(integer)', 'execute')

-- name: blocks_migration
-- Whether a session waits for this claim to lock a table against writers. These wait behind that session.
select exists (
    select
    from pg_locks
    where case
        when locktype = 'relation' and not granted and mode not in ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
            then pg_backend_pid() = any(pg_blocking_pids(pid))
    end
)

-- name: walk
-- Locks the next due rows in id order, and says how large they are and which key they have. They stay locked, and so
-- are this relay's alone, until the claim's transaction ends.
-- Index: the partial one on (id) of unfinished rows. Locks: the rows, against other relays' claims and against
-- changes; rows that are locked already are skipped.
-- $rows_max int4
-- $first_id int8
-- $among int8[]: if not null, only these rows. See `scheduled::due_ids`
-- $blocked_keys text[]: keys to leave out
-- $skipped int8[]: rows to leave out, because the table does not hold their last outcome
--
-- Plan: an index scan that stops at $rows_max rows, whatever the statistics say (see `begin`). Measured on PostgreSQL 15,
-- two cores, for 500 rows:
--   10,000 waiting                                        16 pages and the 500 locks    0.6 ms
--   2 million waiting and 5 million published             17 pages and the locks        0.6 ms, never analysed or analysed
--   the same, 200,000 of them just published, behind a
--   snapshot from before                                  5,600 pages and the locks     27 to 33 ms
--   the same after the snapshot's end and a vacuum        17 pages and the locks        0.6 ms
--   behind 100,000 followers of two keys in $blocked_keys       2,900 pages and the locks     27 to 29 ms
select
    outbox.id::bigint,
    {size} as bytes,
    ordering_key::text as key
from {table} as outbox
where status in ('WAITING', 'FAILED')
    and outbox.id >= $first_id
    and ($among is null or outbox.id = any($among))
    and outbox.id <> all ($skipped)
    and (ordering_key is null or (ordering_key collate "C") <> all ($blocked_keys))
    and {due}
order by outbox.id
limit $rows_max
for no key update skip locked

-- name: backlog
-- `walk` with the columns that `lock_and_fetch` needs. The two cost more to plan, so a walk's first claim, which often
-- finds nothing, does not use them.
-- Index and locks: as `walk`.
-- $rows_max int4
-- $first_id int8
-- $among int8[]
-- $blocked_keys text[]
-- $skipped int8[]
select {stored}, last_error, {size} as bytes
from {table}
where status in ('WAITING', 'FAILED')
    and id >= $first_id
    and ($among is null or id = any($among))
    and id <> all ($skipped)
    and (ordering_key is null or (ordering_key collate "C") <> all ($blocked_keys))
    and {due}
order by id
limit $rows_max
for no key update skip locked

-- part: stored
-- The columns that `fetched` reads, besides last_error.
id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at

-- part: fetched
-- What a claim fetches of a row of `outbox`, with the payload as the stored bytes. `claim/fetch.rs` reads it.
-- $payload_max int4: in bytes. A larger payload comes as null, as it does where `fits` is false
-- $headers_max int4: the same for the text of the headers
--
-- Texts that a message cannot carry beyond 255 bytes are cut just above that. A time without a zone is read in the
-- session's, and 'infinity' becomes null.
outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), {wire}) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $headers_max and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= 'epoch'::timestamptz then created_at::timestamptz end as created_at,
case
    when expired_at = '-infinity' then 0
    when isfinite(expired_at) then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end as expires_in_ms,
{over_max_age} as over_max_age,
status = 'FAILED' as failed,
least(coalesce(fail_count, 0), 2147483647)::integer as fail_count,
convert_to(left(last_error, 1000), {wire}) as last_error,
octet_length({payload_text}) as payload_length,
case when octet_length({payload_text}) <= $payload_max and fits then payload end as payload,
case
    when status = 'FAILED' and isfinite(available_at) and isfinite(last_retried_at) then
        greatest(0, extract(epoch from available_at - last_retried_at))
    else 0
end::float8 as last_backoff,
{identity} as identity

-- name: lock_and_fetch
-- Fetches rows in the statement that locks them, which may be any but `walk`: a round trip and an index scan fewer
-- than with `fetch`. A row over its share of batch_bytes comes without payload and headers, so the answer is bounded.
-- Index and locks: those of that statement. Sets the settle's time limit, as `fetch` does.
select {fetched}, bytes, ordering_key::text as key
from (
{lock}
) as outbox, lateral (select bytes <= {share} as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null

-- name: fetch
-- Fetches locked rows.
-- Index: the one of unfinished rows. Locks: none beyond those the claim holds.
-- $ids int8[]
--
-- The settle's time limit is set here, where it costs no round trip. A trigger that hangs on one row must leave time to
-- write the others.
select {fetched}
from {table} as outbox, (select true as fits) as always
where outbox.id = any($ids) and status in ('WAITING', 'FAILED')
    and (select set_config('statement_timeout', '5s', true)) is not null

-- name: newest
-- Locks the newest due rows that have no key or are the head of their key, so that new events pass an old backlog.
-- Index: the one of unfinished rows, backwards, and the one on key and id. Locks: as `walk`.
-- Its work is bounded: it skips at most 200,000 rows that are not due, and considers 5,000 that are.
-- $rows_max int4
-- $blocked_keys text[]: as in `walk`
-- $skipped int8[]: as in `walk`
select {stored}, last_error, {size} as bytes
from {table} as outbox
where status in ('WAITING', 'FAILED')
    and outbox.id >= (
        select min(id)
        from (
            select id
            from (
                select id, {due} as is_due
                from {table}
                where status in ('WAITING', 'FAILED')
                order by id desc
                limit 200000
            ) as newest
            where is_due
            limit 5000
        ) as considered
    )
    and outbox.id <> all ($skipped)
    and {due}
    and (
        ordering_key is null
        or (ordering_key collate "C") <> all ($blocked_keys)
        and outbox.id = (select id {head_of outbox.ordering_key})
    )
order by outbox.id desc
limit $rows_max
for no key update skip locked

-- name: keys
-- Locks the next due rows of some keys, as `walk` does along the table: for keys whose last events just went
-- through, and whose next ones may be far behind what else the walk has passed.
-- Index: the one on key and id of unfinished rows. Locks: as `walk`.
-- $keys text[]
-- $rows_max int4: for each key
-- $skipped int8[]: as in `walk`
select outbox.*
from unnest($keys) as wanted (key)
cross join lateral (
    select {stored}, last_error, {size} as bytes
    from {table}
    where {of_key wanted.key}
        and status in ('WAITING', 'FAILED')
        and (id is not null or not {loose_ids})
        and id <> all ($skipped)
        and {due}
    {key_order}
    limit $rows_max
    for no key update skip locked
) as outbox

-- name: events
-- Locks the due rows among some events, by their event ids, as `walk` does along the table: for an application that
-- wants to have published at once what it just committed.
-- Index: the unique one on event_id, which a varchar finds whether the column is text, varchar or char(n); a text reads all of
-- a table with char(n). Locks: as `walk`.
-- $event_ids text[]
select {stored}, last_error, {size} as bytes
from {table}
where event_id = any($event_ids::varchar[])
    and status in ('WAITING', 'FAILED')
    -- `id is not null` could draw the planner to an index of ids.
    and num_nulls(id) = 0
    and {due}
-- Keeps it from reading all unfinished rows when the statistics say that there are none.
order by event_id
for no key update skip locked

-- name: left
-- Why some events were not claimed, by their event ids.
-- Index: the unique one on event_id, and the one on key and id of unfinished rows. Locks: none.
-- $event_ids text[]
select
    wanted.event_id,
    outbox.status,
    outbox.is_later,
    outbox.is_held,
    outbox.ordering_key
from unnest($event_ids) as wanted (event_id)
left join lateral (
    select
        status::text,
        ordering_key::text,
        {state} in ('backing_off', 'scheduled') as is_later,
        coalesce(own.id > (select id {head_of own.ordering_key}), false) as is_held
    from {table} as own
    where own.event_id = wanted.event_id::varchar
    -- Where ids are unique only within a partition, the newest event is meant. `+ 0` keeps the planner off the index of ids.
    order by own.id + 0 desc nulls last
    limit 1
) as outbox on true

-- name: duplicate_ids
-- Which of these ids belong to several unfinished rows. Asked only of a table whose ids can repeat.
-- Index: the partial ones on id, as the table may have no other. Locks: none.
-- $ids int8[]
select id::bigint
from (
    select id from {table} where id = any($ids) and status in ('WAITING', 'FAILED')
    union all
    select id from {table} where id = any($ids) and status = 'DEAD'
) as unfinished
group by id
having count(*) > 1

-- name: lock_ids
-- Locks rows as `walk`, `keys` or `events` does, without reading their sizes and keys: the planner drops
-- the columns of a subquery that nothing uses.
-- Index and locks: those of that statement.
select id::bigint from (
{lock}
) as locked

-- name: sizes
-- The sizes and keys of rows that `lock_ids` has locked.
-- Index: the one of unfinished rows. Locks: none.
-- $ids int8[]
select id::bigint, {size} as bytes, ordering_key::text as key
from {table}
where id = any($ids) and status in ('WAITING', 'FAILED')

-- name: fetch_without_last_error
-- `fetch` for rows whose last_error may be all that cannot be read.
-- Index and locks: as `fetch`.
-- $ids int8[]
-- $note text: stands in for last_error
select {fetched}
from (
    select {stored}, $note as last_error, true as fits
    from {table}
    where id = any($ids) and status in ('WAITING', 'FAILED')
) as outbox

-- name: remains
-- What can still be read of locked rows that `fetch` fails on. SQL_ASCII asks for the stored bytes, unconverted.
-- Index: the one of unfinished rows. Locks: none.
-- $ids int8[]
-- $values int4: how many of the values to read that may be damaged themselves, the most useful first
select distinct on (outbox.id)
    id::bigint,
    case when $values >= 2 then {identity} else 0 end as identity,
    greatest(0, least(coalesce(fail_count, 0), 2147483647))::integer as fail_count,
    case when $values >= 1 then substr(convert_to(event_id::text, 'SQL_ASCII'), 1, 256) end as event_id,
    case when $values >= 2 then substr(convert_to(event_type::text, 'SQL_ASCII'), 1, 256) end as event_type,
    case when $values >= 3 then substr(convert_to(last_error::text, 'SQL_ASCII'), 1, 1000) end as last_error
from {table} as outbox
where id = any($ids) and status in ('WAITING', 'FAILED')
