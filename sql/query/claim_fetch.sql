-- Fetches locked rows, payloads as the bytes stored.
-- Parameters: those of `due` and `size`; $7 the ids. A payload or headers over their limit are refused anyway, and stay in
-- the table. `claim/fetch.rs` reads the columns by position.
-- Index: primary key. Locks: none beyond those the claim holds.
--
-- Texts that a message cannot carry beyond 255 bytes are cut just above that. Times become what a message can
-- carry, by the session's zone where they have none; 'infinity' becomes none.
--
-- The settle's time limit is set here, where it costs no round trip. A trigger that hangs on one row must leave time to
-- write the others.
with limits as materialized (
    select set_config('statement_timeout', '5s', true)
)
select
    outbox.id::bigint,
    left(coalesce(event_id::text, ''), 256),
    left(coalesce(event_type::text, ''), 256),
    convert_to(left(ordering_key, 256), {wire}),
    octet_length(headers::text),
    case when octet_length(headers::text) <= $6 then headers::text end,
    left(exchange, 256),
    left(routing_key, 256),
    case
        when isfinite(created_at) and created_at >= 'epoch'::timestamptz then
            floor(extract(epoch from created_at::timestamptz))::bigint
    end,
    case
        when expired_at = '-infinity' then 0
        when isfinite(expired_at) then
            greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
    end,
    $2 is not null and {state} = 'over_max_age',
    status = 'FAILED',
    least(coalesce(fail_count, 0), 2147483647)::integer,
    convert_to(left(last_error, 1000), {wire}),
    octet_length({payload_text}),
    case when octet_length({payload_text}) <= $5 then payload end,
    case
        when status = 'FAILED' and isfinite(available_at) and isfinite(last_retried_at) then
            greatest(0, extract(epoch from available_at - last_retried_at))
        else 0
    end::float8,
    {identity}
from {table} as outbox
cross join limits
where outbox.id = any($7)
order by outbox.id
