-- What a claim fetches of a row of `outbox`, with the payload as the stored bytes. `claim/fetch.rs` reads it by position.
-- Parameters: those of `due` and `size`. Payload and headers are null where they are over their limit, or `fits` is false.
--
-- Texts that a message cannot carry beyond 255 bytes are cut just above that. A time without a zone is read in the
-- session's, and 'infinity' becomes null.
outbox.id::bigint,
left(coalesce(event_id::text, ''), 256),
left(coalesce(event_type::text, ''), 256),
convert_to(left(ordering_key, 256), {wire}),
octet_length(headers::text),
case when octet_length(headers::text) <= $6 and fits then headers::text end,
left(exchange, 256),
left(routing_key, 256),
case
    when isfinite(created_at) and created_at >= 'epoch'::timestamptz then
        floor(date_part('epoch', created_at::timestamptz))::bigint
end,
case
    when expired_at = '-infinity' then 0
    when isfinite(expired_at) then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end,
{over_max_age},
status = 'FAILED',
least(coalesce(fail_count, 0), 2147483647)::integer,
convert_to(left(last_error, 1000), {wire}),
octet_length({payload_text}),
case when octet_length({payload_text}) <= $5 and fits then payload end,
case
    when status = 'FAILED' and isfinite(available_at) and isfinite(last_retried_at) then
        greatest(0, extract(epoch from available_at - last_retried_at))
    else 0
end::float8,
{identity}
