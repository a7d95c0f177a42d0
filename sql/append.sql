-- These statements append events in the application's transaction.

-- name: events
-- Appends events in the caller's transaction by calling the table's append function, and returns their event ids. The
-- order of the arrays is kept. The payloads are text or bytea, depending on the function.
-- Durations are passed in seconds, because a day in an interval is a calendar day, which may have 23 or 25 hours.
-- {keys_are_locked} is the part `first_keys_are_locked`, or `true` if there is no key to lock.
-- Locks: an advisory lock for each ordering key, until the transaction ends.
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
where {keys_are_locked}
order by event.number

-- part: first_keys_are_locked
-- Locks ordering keys in the order of `outbox_lock_keys`, so that two calls with several keys cannot deadlock. This
-- condition is always true, and the server evaluates it before the first row of `events`. It keeps the same list as the
-- append function (schema/0018_append.sql), and so takes no more locks once the transaction has about 100.
-- Locks: an advisory lock for each key, until the transaction ends. The caller's lock_timeout bounds the wait.
-- $first_keys text[]
-- $table text: the table's quoted name
(
    select count(set_config(
        'outboxd.key_locks',
        concat(current_setting('outboxd.key_locks', true), to_hex(key_lock), ' ', pg_advisory_xact_lock(key_lock)),
        true
    )) >= 0
    from (
        select hashtextextended(given collate "C", to_regclass($table)::oid::bigint) as key_lock
        from unnest($first_keys) as given
        order by given collate "C"
    ) as sorted
    where octet_length(concat(current_setting('outboxd.key_locks', true))) < 1700
        and strpos(concat(current_setting('outboxd.key_locks', true)), to_hex(key_lock) || ' ') = 0
)

-- name: lock
-- Locks ordering keys before their events are appended, in the caller's transaction.
-- Locks: an advisory lock for each key, until the transaction ends. The caller's lock_timeout bounds the wait.
-- $keys text[]
select {function}($keys)
