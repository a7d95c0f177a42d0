-- Everything about one event, with its state.
-- Parameters: those of `due`; $5 the row id; $6 the columns that cannot be read; $7 whether to fetch the payload; $8 the
-- longest headers to fetch, in bytes; $9 the table's quoted name.
-- Index: primary key. Locks: none.
select
    {listed},
    {time last_retried_at} as last_retried_at,
    {time expired_at} as expired_at,
    {time published_at} as published_at,
    {text exchange} as exchange,
    {text routing_key} as routing_key,
    case when 'headers' <> all($6) then octet_length(headers::text) end as headers_length,
    case
        when 'headers' = any($6) then null
        when octet_length(headers::text) <= $8 then convert_to(headers::text, 'UTF8')
    end as headers,
    case when 'payload' <> all($6) then octet_length({payload_text})::bigint end as payload_length,
    case when 'payload' <> all($6) and $7 then payload end as payload,
    judged.state,
    {time waits.until} as due_at,
    -{age waits.until} as due_in,
    -- Asking whether a row is locked takes the right to change it.
    not pg_is_in_recovery() and has_any_column_privilege($9, 'UPDATE') as may_lock
from {table}
cross join lateral (select {state} as state) as judged
cross join lateral (
    select case judged.state
        when 'young' then created_at + make_interval(secs => $1)
        when 'tried' then last_retried_at
        else available_at
    end as until
) as waits
where id = $5
