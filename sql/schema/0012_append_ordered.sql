-- This function locks the ordering key, if there is one, and then appends the event.
create or replace function {function}(
    event_type   text,
    payload      text,
    ordering_key text     default null,
    headers      jsonb    default null,
    expires_in   interval default null,
    available_in interval default null,
    exchange     text     default null,
    routing_key  text     default null,
    event_id     text     default null
) returns text
language plpgsql volatile security invoker
as $body$
declare
    outbox constant regclass := $name${table}$name$;
begin
    perform pg_advisory_xact_lock(hashtextextended(ordering_key collate "C", outbox::oid::bigint));
    return {append}(
        event_type, payload, ordering_key, headers, expires_in, available_in, exchange, routing_key, event_id
    );
end
$body$;
