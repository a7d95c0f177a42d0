-- Appending events in the application's transaction.

-- name: events
-- Appends events in their order, through the table's function, in the caller's transaction.
-- The payloads are text or bytea, as the function takes them.
-- Returns the event ids in the same order. Locks: none that keep others waiting.
-- Seconds, because the days of an interval are the calendar's, which may have 23 or 25 hours.
-- $event_types text[]: all arrays have one length
-- $payloads {payload_type}[]
-- $ordering_keys text[]
-- $headers text[]: JSON
-- $lives float8[]: in seconds
-- $delays float8[]: in seconds
-- $due_times float8[]: in seconds since 1970, instead of a delay
-- $exchanges text[]
-- $routing_keys text[]
-- $event_ids text[]
select
    {append}(
        event_type => event.event_type,
        payload => event.payload,
        ordering_key => event.ordering_key,
        headers => event.headers::jsonb,
        expires_in => make_interval(secs => event.expires_in),
        available_in => make_interval(
            secs => coalesce(
                event.available_at - extract(epoch from clock_timestamp())::float8,
                event.available_in
            )
        ),
        exchange => event.exchange,
        routing_key => event.routing_key,
        event_id => event.event_id
    )
from unnest(
    $event_types::text[], $payloads, $ordering_keys::text[], $headers::text[], $lives::float8[],
    $delays::float8[], $due_times::float8[], $exchanges::text[], $routing_keys::text[], $event_ids::text[]
) with ordinality as event (
    event_type, payload, ordering_key, headers, expires_in,
    available_in, available_at, exchange, routing_key, event_id, number
)
order by event.number

-- name: lock
-- Locks ordering keys before their events are appended, in the caller's transaction.
-- Locks: an advisory one for each key, until the transaction ends. The caller's lock_timeout bounds the wait.
-- $keys text[]
select {function}($keys)
