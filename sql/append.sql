-- These statements append events in the application's transaction.

-- name: events
-- Appends events in the caller's transaction by calling the table's append function, and returns their event ids. The
-- order of the arrays is kept. The payloads are text or bytea, depending on the function.
-- Locks: none that make another writer wait.
-- $event_types text[]: this and all other arrays have one element for each event
-- $payloads {payload_type}[]
-- $ordering_keys text[]
-- $headers text[]: JSON
-- $lives float8[]: the time until the event expires, in seconds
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
-- Locks: an advisory lock for each key, until the transaction ends. The caller's lock_timeout bounds the wait.
-- $keys text[]
select {function}($keys)

-- name: cancel
-- Cancels an event, in the caller's transaction.
-- Locks: the event's row, until the transaction ends. The statement waits while a relay is sending the event.
-- $event_id text
select {cancel}($event_id)
