-- The statements of a claim, which lock due rows and fetch the rows that may be sent. src/outbox/claim/forms.rs puts them
-- together, and says how to add a form.

-- name: begin
-- Opens a claim's transaction, and locks the table. A claim itself sends cheaper forms of the last two statements
-- (`beginning` in claim/queries.rs).
{claim_settings};
explain (costs off) {empty_update};
-- Only PostgreSQL 17 and later have transaction_timeout. Disable it, or it would end a claim that is waiting for its
-- confirms.
select set_config('transaction_timeout', '0', true) where current_setting('transaction_timeout', true) is not null

-- part: claim_settings
-- Opens a claim's transaction. Its row locks keep other relays from taking the claimed events. The timeouts below make
-- the server end the transaction, and so release those locks, if the relay freezes or its host or network vanishes.
--
-- The settings use SET LOCAL, because a transaction pooler drops or rejects session settings. READ COMMITTED is
-- explicit, because a role's default may be stricter, and a claim would then fail with 40001 when another relay is
-- running.
-- The other plan types are disabled, so that each query scans the index that returns its order (see indexes.sql).
begin isolation level read committed;
set local statement_timeout = '15s';
set local lock_timeout = '2s';
set local idle_in_transaction_session_timeout = {claim_max_idle_ms};
set local tcp_keepalives_idle = 10;
set local tcp_keepalives_interval = 5;
set local tcp_keepalives_count = 3;
set local tcp_user_timeout = '10s';
set local time zone {time_zone};
set local enable_sort = off;
set local enable_incremental_sort = off;
set local enable_bitmapscan = off;
set local enable_hashjoin = off;
set local enable_mergejoin = off;
set local enable_seqscan = off;
set local jit = off;
-- Without a generic plan, a prepared statement would be planned again for the values of each claim.
set local plan_cache_mode = force_generic_plan

-- part: empty_update
-- Explaining this UPDATE takes the table lock that the claim will later need to write its outcomes. Otherwise a
-- migration's CREATE INDEX could lock the table first, and the claim would wait for the migration. If that migration then
-- ran ALTER TABLE, it would wait for the claim in turn, which is a deadlock.
-- LOCK TABLE would fail for a role that has privileges only on columns, and a real UPDATE would fire triggers.
update {table} set status = status where false

-- name: first_ids
-- Lists the first unfinished ids. A claim that expects few events sends this statement as it begins. If the list
-- is short, the claim needs no `search`, which takes many times as long to plan.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select id::bigint as first_id
from {table}
where status in ('WAITING', 'FAILED') and id is not null
order by id
limit {few_events}

-- name: commit_empty
-- Ends a claim that has found no row to lock. A rollback would do the same, but monitoring systems alert on the share of
-- rollbacks. A row that another session has just changed may be locked without being returned, so the commit must not
-- wait for a disk or a standby.
set local synchronous_commit = off;
commit

-- name: touch
-- Keeps an open claim's transaction from reaching its idle timeout. Also returns whether the role has the privileges
-- for the statement `blocks_migration`. Running that statement without them would fail, and abort the transaction.
select has_table_privilege('pg_catalog.pg_locks', 'select')
    and has_function_privilege('pg_catalog.pg_lock_status()', 'execute')
    and has_function_privilege('pg_catalog.pg_blocking_pids(integer)', 'execute')

-- name: blocks_migration
-- Returns whether this claim blocks a session that wants to lock a table against writers, as a migration does. The
-- application's writers queue behind that session.
select exists (
    select
    from pg_locks
    where case
        when locktype = 'relation' and not granted and mode not in ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
            then pg_backend_pid() = any(pg_blocking_pids(pid))
    end
)

-- name: search
-- Finds and locks events that may be sent, in four steps:
-- 1. The query {span} reads a limited number of unfinished rows. These rows are called the span.
-- 2. The query {head} finds the head of each ordering key in the span, which is the key's first unfinished or DEAD
--    event. `outboxd_keys` keeps the keys whose head is due.
-- 3. `outboxd_wanted` picks the span's due rows. It picks a row with an ordering key only if the key's head is also in the span,
--    because otherwise the row has to wait for that event.
-- 4. The query {claimed} locks the rows that were picked.
-- The first result row also has a summary of the span. If no row was locked, the result is one row with only the summary.
-- The summary lists the rows that wait for no other. If the claim has not locked one of them, another relay may have it.
-- Index: as in {span} and {head}. Locks: as in `lock_wanted`.
--
-- The plan is the same whatever the statistics say (see `begin`).
with outboxd_span as materialized (
    select id, key, state, state not in ('backing_off', 'scheduled', 'young', 'tried') and not (is_paused and state = 'due') as is_due
    from (
{span}
    ) as rows
    offset 0
), outboxd_keys as materialized (
    select keys.key, head.id as head, head.id = keys.first as has_head, keys.ids
    from (
        select key, min(id) as first, array_agg(id) filter (where is_due) as ids
        from outboxd_span
        where key is not null
        group by key
        having min(id) = min(id) filter (where is_due)
    ) as keys
    cross join lateral (
{head}
    ) as head
    where head.is_due
), outboxd_wanted as (
    select id from outboxd_span where key is null and is_due
    union all
    select unnest(ids) from outboxd_keys where has_head
), outboxd_heads as materialized (
    select array_agg(id::bigint) as ids, array_agg(key::text) as keys
    from (select id, key from outboxd_span where key is null and is_due union all select head, key from outboxd_keys) as free
)
select
    claimed.*,
    summary.*,
    -- The arrays come from subqueries, because a join would copy them for each row.
    case when row_number() over () = 1 then (select ids from outboxd_heads) end as head_ids,
    case when row_number() over () = 1 then (select keys from outboxd_heads) end as head_keys
from (
    select
        count(*) as span_rows,
        count(*) filter (where state in ('backing_off', 'scheduled')) as scheduled_rows,
        max(id)::bigint as last_id,
        min(id) filter (where state in ('young', 'tried'))::bigint as first_early
    from outboxd_span
) as summary
left join (
{claimed}
) as claimed on true

-- name: head_in_table
-- Looks up the head of one key for the statement `search`.
-- Index: the partial index on key and id. The head's row is read too, which is a fourth page for each key. Locks: none.
-- $confirmed int8[]: rows that the broker has confirmed but that are not PUBLISHED yet. They do not block their key
select id, id = keys.first or (status <> 'DEAD' and {due}) as is_due
from {table} as outbox
where {of_key keys.key} and status in ({holding}) and id not in (select unnest($confirmed))
{key_order}
limit 1

-- name: head_in_span
-- Takes the place of `head_in_table` after `span_of_heads`, which has looked up each head already.
-- Index: none. Locks: none.
select keys.first as id, true as is_due

-- name: span_by_id
-- Reads the next unfinished rows in id order, from which the statement `search` then picks the rows to lock. The
-- condition {among} may restrict them to the due rows that `scheduled::due_ids` has found.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $first_id int8
-- $span int4
select id, {span_key} as key, {state} as state, {is_paused} as is_paused
from {table}
where status in ('WAITING', 'FAILED') and id >= $first_id and {among} and {not_skipped}
order by id
limit $span

-- part: among_due
-- True if a row is one of the given due rows.
-- $due_ids int8[]
id = any($due_ids)

-- name: span_by_due_time
-- Reads the rows that became due in the last $within seconds, from which the statement `search` then picks the rows to
-- lock. These are events whose back-off has ended, whose scheduled time has come, or that an operator has retried.
-- Index: the partial index by due time. Locks: none.
-- $within float8: in seconds
-- $span int4
select id, {span_key} as key, {state} as state, {is_paused} as is_paused
{by_due_time}
    and {tried} in (0, 1)
    and available_at > statement_timestamp() - make_interval(secs => $within)
    and available_at <= statement_timestamp()
    and {not_skipped}
order by {tried}, available_at
limit $span

-- name: span_of_heads
-- Reads the head of each given key, and the given rows, from which the statement `search` then picks the rows to lock.
-- The relay uses this for events that another relay may be sending. Unlike the statement `keys`, it locks no later rows
-- of a key.
-- Index: the partial index on key and id, and the partial index on the ids of unfinished rows. Locks: none.
-- $keys text[]
-- $ids int8[]: rows without a key
-- $confirmed int8[]
select head.id, head.key, head.state, head.is_paused
from unnest($keys) as named (key)
cross join lateral (
    select id, status, {span_key} as key, {state} as state, {is_paused} as is_paused
    from {table} as outbox
    where {of_key named.key} and status in ({holding}) and id not in (select unnest($confirmed))
    {key_order}
    limit 1
) as head
where head.status <> 'DEAD' and {not_skipped}
union all (
    select id, {span_key}, {state}, {is_paused}
    from {table}
    where id = any($ids) and status in ('WAITING', 'FAILED') and {not_skipped}
    order by id
)

-- part: not_skipped
-- True unless the row is in $skipped. That array lists the rows that this relay must not claim now, such as rows that
-- it has claimed already, or whose last outcome it has yet to write. The array is wrapped in a subquery, because the
-- server hashes a subquery but would compare each row with every element of an array.
-- $skipped int8[]
id not in (select unnest($skipped))

-- name: lock_wanted
-- Locks due rows in id order. {is_wanted} chooses the rows, and is the part `found`, `in_range` or `among_due`. No
-- other relay can take the rows until the claim's transaction ends. Even a row that `search` has just found due is
-- tested again, because another relay may have changed the row before it is locked here.
-- Index: the partial index on the ids of unfinished rows. Locks: the rows, against other relays' claims and against
-- changes. Rows that are already locked are skipped.
-- $rows_max int4
select {stored}, {size} as bytes
from {table}
where {is_wanted} and status in ('WAITING', 'FAILED') and {due}
order by id
limit $rows_max
for no key update skip locked

-- part: in_range
-- True if a row is in the given range of ids and is not excluded. While the relay works through a backlog and has met
-- no event that must wait, a claim locks such a range directly, without the statement `search`. So does a claim after a
-- short list of `first_ids`.
-- $first_id int8
-- $last_id int8
(id between $first_id and $last_id and {not_skipped})

-- part: found
-- True if a row is in the list `outboxd_wanted` of the statement `search`.
id = any(array(select id from outboxd_wanted))

-- part: destination_key
-- Yields the row's routing key if it has one, and otherwise the event's ordering key.
(coalesce(nullif(left(routing_key, 256), ''), left(ordering_key, 256), '') collate "C")

-- part: destination
-- Yields an event's destination as one text, made of its type, exchange and routing key or ordering key.
-- `DestinationText` builds the same text in Rust from a fetched row.
(
    left(coalesce(event_type::text, ''), 256) collate "C"
    || chr(10) || coalesce('=' || left(exchange, 256), '')
    || chr(10) || case when left(routing_key, 256) <> '' then '=' else ':' end
    -- The regular expression is slow, so it runs only on a key that contains a dot.
    || case
        when strpos({destination_key}, '.') = 0 then ''
        else coalesce(substring({destination_key} from '^[^0-9]*[.](?=[^0-9]*[0-9])'), '')
    end
    || chr(10) || {destination_key} || chr(10)
)

-- part: is_paused
-- True if the event's destination is paused. Usually no destination is, so a claim needs no test; see `paused`.
false

-- part: paused
-- Replaces `is_paused` while the relay has paused a destination. True if that is the event's destination.
-- $paused text[]: a destination that begins with one of these texts is paused
-- $not_paused text[]: a destination that equals one of these texts is not paused
({destination} ^@ any($paused) and {destination} not in (select unnest($not_paused)))

-- part: due_unless_paused
-- Replaces the part `due` while the relay has paused a destination. An event that will become EXPIRED or DEAD without
-- being sent is claimed even if its destination is paused, so that it expires in time and frees its key.
(case {state} when 'due' then not {paused} else {due} end)

-- part: stored
-- Lists the table's columns from which the part `fetched` computes its values.
id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at, last_error

-- part: over_max_age
-- True if the event is too old to be sent. Without the setting max_age no event is; see `is_over_max_age`.
false

-- part: is_over_max_age
-- Replaces `over_max_age` if the setting max_age applies.
{state} = 'over_max_age'

-- part: fetched
-- Lists the columns that a claim fetches from a row of `outbox`, with the payload as stored. `claim/fetch.rs` reads
-- them.
-- $payload_max int4: in bytes. The payload is returned as null if it is larger, or if `fits` is false
-- $headers_max int4: in bytes. The headers are returned as null if their text is longer
--
-- AMQP limits ids, types, exchanges and routing keys to 255 bytes. Texts are therefore cut at 256 characters, which
-- still shows that they are too long. A time without a zone is read in the session's time zone, and 'infinity' becomes
-- null.
outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), {wire}) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $headers_max and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= {first_real_time} then created_at::timestamptz end as created_at,
case
    when isfinite(expired_at) and expired_at >= {first_real_time} then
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
-- Locks rows with the inner statement {lock} and fetches them at once, which saves the round trip and the index scan of
-- a separate `fetch`. A row that is larger than $share is returned without payload and headers, so that the result
-- stays within the setting batch_bytes. Also sets the statement timeout for writing the claim's outcomes later.
-- Index and locks: as in the inner statement.
-- $share int8: in bytes
select {fetched}, bytes, {real_key}::text as key
from (
{lock}
) as outbox, lateral (select bytes <= $share as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null

-- name: fetch
-- Fetches rows that the claim has locked.
-- Index: the partial index on the ids of unfinished rows. Locks: none beyond those that the claim holds.
-- $ids int8[]
--
-- The statement timeout for writing the claim's outcomes later is set here, where it costs no extra round trip. The
-- timeout is short, so that a trigger that hangs on one row leaves time to write the other rows.
select {fetched}
from {table} as outbox, (select true as fits) as always
where outbox.id = any($ids) and status in ('WAITING', 'FAILED')
    and (select set_config('statement_timeout', '5s', true)) is not null
order by outbox.id

-- name: newest
-- Locks the newest due rows that have no key or are the first of their key, so that new events overtake an old backlog.
-- The work is bounded: the statement skips at most 200,000 rows that are not due, and considers at most 5,000 that are
-- due.
-- Index: the partial index on the ids of unfinished rows, backwards, and the partial index on key and id. Locks: as in
-- `lock_wanted`.
-- $rows_max int4
-- $skipped int8[]: as in `not_skipped`
--
-- Only the first considered row of a key can be its head, so the head is looked up once for each key. Beside an old
-- snapshot, each lookup reads all dead rows of that key. In return, each row that is locked costs a descent of the
-- index on id.
select locked.*
from (
    select min(id) as id
    from (
        select id, key
        from (
            select id, {real_key} as key, {due} as is_due
            from {table}
            where status in ('WAITING', 'FAILED')
            order by id desc
            limit 200000
        ) as newest
        where is_due
        limit 5000
    ) as considered
    -- Each row without a key is a group of its own.
    group by key, case when key is null then id end
    having min(id) not in (select unnest($skipped))
    order by 1 desc
) as candidate
cross join lateral (
    select {stored}, {size} as bytes
    from {table} as outbox
    where {of_id candidate.id}
        and status in ('WAITING', 'FAILED')
        and {due}
        and (not {has_key} or outbox.id = (select id {head_of outbox.ordering_key}))
    order by outbox.id
    for no key update skip locked
) as locked
limit $rows_max

-- name: keys
-- Locks the next due rows of the given keys. The relay uses this after it has published a key's earlier events, because
-- the key's next events may have much higher ids than the rows that the relay's scan of the table has reached.
-- Index: the partial index on key and id. Locks: as in `lock_wanted`.
-- $keys text[]
-- $rows_max int4: the limit for each key
select outbox.*
from unnest($keys) as wanted (key)
cross join lateral (
    select {stored}, {size} as bytes
    from {table} as outbox
    where {of_key wanted.key}
        and status in ('WAITING', 'FAILED')
        and (id is not null or not {loose_ids})
        and {not_skipped}
        and {due}
    {key_order}
    limit $rows_max
    for no key update skip locked
) as outbox

-- name: next_of_held_keys
-- Lists the events that stage 1 may send of each given key. They are the key's first events, up to one that is not
-- WAITING and due, or has another type than the given ones. A key is left out if its head is not WAITING and due, if it
-- begins with $span old events, or if one of its old events has another type. `relay/host/held_keys.rs` has the reasons.
-- Index: the partial index on key and id. Locks: none.
-- $keys text[]
-- $event_types text[]
-- $span int4: how many rows to read of each key
-- $rows_max int4: the limit for each key
-- $backlog_age float8: in seconds; an event of this age is old
-- $confirmed int8[]
select
    held.key,
    next.head,
    array(
        select id from unnest(next.ids) as listed (id) where (id >= next.first_left) is not true limit $rows_max
    ) as ids
from unnest($keys) as held (key)
cross join lateral (
    select
        min(id) as head,
        array_agg(id) as ids,
        min(id) filter (where not (is_due and has_given_type)) as first_left
    from (
        select
            id::bigint as id,
            status = 'WAITING' and {due} and {not_skipped} as is_due,
            left(coalesce(event_type::text, ''), 256) collate "C" in (select unnest($event_types)) as has_given_type,
            created_at < statement_timestamp() - make_interval(secs => $backlog_age) as is_old
        from (
            select {stored}
            from {table} as outbox
            where {of_key held.key}
                and status in ({holding})
                and (id is not null or not {loose_ids})
                and id not in (select unnest($confirmed))
            {key_order}
            limit $span
        ) as first_rows
    ) as judged
    having min(id) = min(id) filter (where is_due)
        and count(*) filter (where is_old) < $span
        and count(*) filter (where is_old and not has_given_type) = 0
) as next

-- name: events
-- Locks the due rows that have the given event ids. An application uses this to publish its own events right after it
-- has committed them (stage 1).
-- Index: the unique index on event_id. The ids are cast to varchar, which uses that index whether the column is text,
-- varchar or char(n); comparing with text would scan a whole table with char(n). Locks: as in `lock_wanted`.
-- $event_ids text[]
select {stored}, {size} as bytes
from {table}
where event_id = any($event_ids::varchar[])
    and status in ('WAITING', 'FAILED')
    -- This means `id is not null`, but that spelling could make the planner choose an index on id.
    and num_nulls(id) = 0
    and {due}
order by event_id
for no key update skip locked

-- name: left
-- Returns the state of the events with the given event ids, which shows why a claim did not take them.
-- Index: the unique index on event_id, and the partial index on key and id. Locks: none.
-- $event_ids text[]
with outboxd_listed as (
    select wanted.event_id, outbox.*, row_number() over (partition by outbox.ordering_key) = 1 as looks_up_head
    from unnest($event_ids) as wanted (event_id)
    left join lateral (
        select
            id,
            status::text,
            {real_key}::text as ordering_key,
            -- An event may be DEAD because its type cannot be read.
            case when status <> 'DEAD' then left(event_type::text, 256) end as event_type,
            {state} in ('backing_off', 'scheduled') as is_later
        from {table} as own
        where own.event_id = wanted.event_id::varchar
        -- If several partitions have the event id, take the newest event. `+ 0` keeps the planner off the index on id.
        order by own.id + 0 desc nulls last
        limit 1
    ) as outbox on true
)
select
    event_id,
    status,
    is_later,
    -- One event of each key looks the head up for all, because a lookup may have to read many dead rows.
    coalesce(
        id > min(case when looks_up_head then (select id {head_of outboxd_listed.ordering_key}) end)
            over (partition by ordering_key),
        false
    ) as is_held,
    ordering_key,
    event_type
from outboxd_listed

-- name: duplicate_ids
-- Returns each of the given ids that belongs to several rows that are unfinished or DEAD. It runs only on a table that
-- allows duplicate ids.
-- Index: the partial indexes on the ids of unfinished rows and of FAILED and DEAD rows. Locks: none.
-- $ids int8[]
select id::bigint
from (
    (select id from {table} where id = any($ids) and status in ('WAITING', 'FAILED') order by id)
    union all
    (select id from {table} where id = any($ids) and status = any('{DEAD}') order by id)
) as unfinished
group by id
having count(*) > 1

-- name: lock_ids
-- Locks rows with the inner statement {lock}, but returns only their ids. This works even if a row's payload, headers
-- or ordering key is damaged, because none of them is read: the planner drops the unused columns of a subquery, and the
-- caller leaves the ordering key out of `search`.
-- Index and locks: as in the inner statement.
select id::bigint from (
{lock}
) as locked

-- name: sizes
-- Returns the sizes and keys of rows that `lock_ids` has locked.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $ids int8[]
select id::bigint, {size} as bytes, {real_key}::text as key
from {table} as outbox
where id = any($ids) and status in ('WAITING', 'FAILED')
order by outbox.id

-- name: remains
-- Reads a few values of locked rows that `fetch` has failed to read, so that the relay can mark the rows as DEAD and
-- name them in the log. Converting to SQL_ASCII returns the stored bytes unchanged, so an invalid text causes no error.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $ids int8[]
-- $values int4: how many of event_id, event_type and last_error to read, since each may be damaged too
select distinct on (outbox.id)
    id::bigint,
    case when $values >= 2 then {identity} else 0 end as identity,
    greatest(0, least(coalesce(fail_count, 0), 2147483647))::integer as fail_count,
    case when $values >= 1 then substr(convert_to(event_id::text, 'SQL_ASCII'), 1, 256) end as event_id,
    case when $values >= 2 then substr(convert_to(event_type::text, 'SQL_ASCII'), 1, 256) end as event_type,
    case when $values >= 3 then substr(convert_to(last_error::text, 'SQL_ASCII'), 1, 1000) end as last_error
from {table} as outbox
where id = any($ids) and status in ('WAITING', 'FAILED')
order by outbox.id
