-- These statements read the events that `outboxd list` and `outboxd show` print.

-- part: listed
-- Lists the columns that `outboxd list` prints for an event.
-- $unreadable text[]: the columns that cannot be read
id::bigint,
{text event_id} as event_id,
{text event_type} as event_type,
{text ordering_key} as ordering_key,
coalesce(convert_to({status}, 'UTF8'), {text status}) as status,
coalesce(fail_count, 0)::bigint as fail_count,
{time created_at} as created_at,
{age created_at} as age,
{time available_at} as available_at,
{text last_error} as last_error,
case when 'last_error' <> all($unreadable) then {is_given_up} else false end as is_given_up

-- name: list
-- Returns the given rows for `outboxd list`, in the order of their ids.
-- Index: primary key. Locks: none.
-- $ids int8[]
select {listed}
from {table} as outbox
where id = any($ids)
order by outbox.id

-- name: event
-- Returns all columns of one event, together with its state (see the part `state`).
-- Index: primary key. Locks: none.
-- $id int8
-- $min_age float8
-- $unreadable text[]: the columns that cannot be read
-- $with_payload bool
-- $headers_max int4: in bytes
-- $table text: the table's quoted name
select
    {listed},
    {time last_retried_at} as last_retried_at,
    {time expired_at} as expired_at,
    {time published_at} as published_at,
    {text exchange} as exchange,
    {text routing_key} as routing_key,
    case when 'headers' <> all($unreadable) then octet_length(headers::text) end as headers_length,
    case
        when 'headers' = any($unreadable) then null
        when octet_length(headers::text) <= $headers_max then convert_to(headers::text, 'UTF8')
    end as headers,
    case when 'payload' <> all($unreadable) then octet_length({payload_text})::bigint end as payload_length,
    -- A secret payload does not leave the server. Headers that cannot be read may have the mark.
    case
        when not $with_payload or $unreadable && array['payload', 'headers'] then null
        when not {is_secret} then payload
    end as payload,
    case when 'last_error' <> all($unreadable) then {is_cancelled} else false end as is_cancelled,
    judged.state,
    {time waits.until} as due_at,
    -{age waits.until} as due_in,
    {age waits.due_since} as due_for,
    -- may_lock says whether the statement `row_lock` can run. That statement tests whether a row is locked by trying to
    -- lock it, which needs the UPDATE privilege and fails in a read-only transaction, as on a standby.
    not (pg_is_in_recovery() or current_setting('default_transaction_read_only')::boolean)
        and has_any_column_privilege($table, 'UPDATE') as may_lock
from {table} as outbox
cross join lateral (select {state} as state) as judged
cross join lateral (
    select case judged.state
        when 'young' then created_at + make_interval(secs => $min_age)
        when 'tried' then last_retried_at
        else available_at
    end as until,
    {due_since} as due_since
) as waits
where {of_id $id}
order by outbox.id

-- name: read_column
-- Reads a row's values in full, and fails if one is damaged or cannot be converted to UTF-8. {columns} is one column, or a
-- list of them. The spaces keep the halves of two broken characters apart.
-- Index: primary key. Locks: none.
-- $id int8
select octet_length(convert_to(concat_ws(' ', {columns}), 'UTF8'))
from {table} as outbox
where {of_id $id}
order by outbox.id

-- name: row_lock
-- Tests whether a row is locked. Returns no row if it is, for example because a relay is sending the event.
-- Index: primary key. Locks: the row, briefly.
-- $id int8
select id
from {table} as outbox
where {of_id $id}
order by outbox.id
for no key update skip locked

-- name: key_head
-- Returns the id of an ordering key's first unfinished or DEAD event. The key's other events wait for that event.
-- Index: the partial index on key and id. Locks: none.
-- $key varchar
select id::bigint from (select id {head_of $key}) as head

-- name: key_blocker
-- Looks at the events that a row has to wait for, which are the earlier unfinished or DEAD events of its ordering key.
-- Returns the id of the first such event as `head`, and the id of the first one that is DEAD or not due as `blocker`.
-- Index: primary key, and the partial index on key and id. Locks: none.
-- $id int8
with outboxd_own as materialized (
    select ordering_key as key from {table} as outbox where {of_id $id} order by id
), outboxd_earlier as not materialized (
    select id, ordering_key, status = 'DEAD' or not {due} as blocks
    from {table}
    where {of_key (table outboxd_own)}
        and status in ({holding})
        and id < $id
)
select
    (select id from outboxd_earlier where blocks {key_order} limit 1)::bigint as blocker,
    (select id from outboxd_earlier {key_order} limit 1)::bigint as head
