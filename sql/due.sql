-- These parts decide when an event is due, and which ordering keys are blocked. Claims and the operator's commands
-- share these rules.

-- part: first_real_time
-- An earlier time counts as null. For a time that the application has left unset, its driver writes -infinity, the year 1,
-- or the first moment of 1970 in some time zone.
'1971-01-01'

-- part: is_overdue
-- True if an event has a deadline, and it has passed.
(expired_at between {first_real_time} and statement_timestamp())

-- part: state
-- Yields the state of an unfinished event, which says whether a claim may take it now. No other SQL decides that.
--   expired, over_max_age, at_limit   claimed even before its due time, to become EXPIRED or DEAD unsent
--   backing_off, scheduled            not claimed: its available_at is in the future
--   young                             not claimed: younger than min_age, so the application may still send it
--   tried                             not claimed: tried during this drain, which could otherwise go on for ever
--   due                               claimed, to be sent
-- A column such as timestamp(0) may have rounded a time up, which would make an event count as young or tried for too
-- long. So both tests subtract the largest possible rounding error. An event that was tried at the very start of a
-- drain may then count as due again, so the relay remembers such events and excludes them (`settle/early.rs`).
-- Setting the clock back makes no event wait for the old time, with one exception. An event that an operator retried
-- just before the clock was set back counts as scheduled. It waits for the old time, unless someone sets its
-- available_at to null.
-- The tests for null come first, because they save the arithmetic on times for most rows.
-- $min_age float8: in seconds
-- $max_age float8: in seconds, or null
-- $life_min float8: in seconds; an event that expires sooner after its creation does not wait for min_age
-- $max_failures int4
-- $drain_age float8: how long this drain has run, in seconds
case
    when expired_at is not null and {is_overdue} then 'expired'
    -- An event's age counts from created_at, or from available_at if the event was scheduled for later. An available_at
    -- that a back-off has set does not count.
    when $max_age is not null
        and status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and created_at >= {first_real_time}
        and ({keeps_schedule} and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    -- The last attempt seems to be in the future. Either the clock was set back, and then the back-off is ignored. Or
    -- summer time is about to end, and the server reads a time without a zone as the later of two equal local times.
    -- Then the back-off still applies. Only in the first case is the attempt also ahead of the current local time.
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $drain_age - {last_retried_at_rounding})
                then 'tried'
            else 'due'
        end
    when available_at > statement_timestamp() then
        case
            -- A FAILED event is in back-off only if it shows an attempt. `outboxd retry` clears fail_count and
            -- last_retried_at, so an event to which it gives a future due time counts as scheduled.
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    -- An event is young if it was created less than min_age ago. The application's clock may be a little ahead, so
    -- created_at may also be in the future, by up to min_age or 60 s, whichever is longer. An event with an even later
    -- created_at does not count as young, because it would then stay unsent until that date. Nor does an event that
    -- could expire before a poll finds it old enough, or an event that could make such an event of its key wait.
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - {created_at_rounding})
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60))
        and ($max_age is null or $max_age > $life_min)
        and (expired_at is null or expired_at not between {first_real_time} and created_at + make_interval(secs => $life_min))
        and (ordering_key is null or not {key_has_short_lived})
        then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - {last_retried_at_rounding})
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end

-- part: key_has_short_lived
-- True if an event's ordering key has an event with a short life.
((ordering_key collate "C") in ({short_lived_keys}))

-- part: key_has_later_short_lived
-- Replaces `key_has_short_lived` in the claims of a long session, if min_age is not zero. Beside an old snapshot, that part
-- steps over every event that was published since. But only the key's later events matter, so the recent ids are enough
-- for an event that is among them.
case
    when id >= {first_recent_id} then (ordering_key collate "C") in (
        select listed.* from {first_recent_id} as outboxd_recent (first_id),
            lateral ({short_lived_keys and id >= outboxd_recent.first_id}) as listed
    )
    else (ordering_key collate "C") in ({short_lived_keys})
end

-- part: first_recent_id
-- Yields the id that lies 1,000 below that of the newest unfinished event. `greatest` prevents an overflow.
-- Index: the partial index on the ids of unfinished rows.
(select greatest(id, -9000000000000000000) - 1000 from {table} where status in ('WAITING', 'FAILED') order by id desc limit 1)

-- part: short_lived_keys
-- Lists the ordering keys that have an event with a short life, among the newest 1,000 unfinished events. The server
-- runs this query only for a statement that meets a new event with a key, and then only once. {column} may add a condition.
-- Index: the partial index on the ids of unfinished rows.
-- $life_min float8: in seconds
select ordering_key collate "C"
from (
    select ordering_key, created_at, expired_at from {table} where status in ('WAITING', 'FAILED') {column} order by id desc limit 1000
) as newest
where {has_key} and expired_at between statement_timestamp() and created_at + make_interval(secs => $life_min)

-- part: keeps_schedule
-- True if available_at is still the time for which the event was scheduled, and not the end of a back-off. A back-off
-- always ends after the last attempt. So an available_at before the last attempt is still the scheduled time, as
-- happens when a send was not confirmed and no back-off followed.
-- Each attempt writes last_error. Without it, last_retried_at comes from the insert, and nothing was tried.
(coalesce(fail_count, 0) = 0 and (octet_length(last_error) > 0 and last_retried_at between {first_real_time} and available_at) is not true)

-- part: due
-- True if a claim may take an unfinished event now.
({state} not in ('backing_off', 'scheduled', 'young', 'tried'))

-- part: candidates
-- Defines a recursive table expression that finds, for each key, the first event that may block the key. Such an event
-- is DEAD or has a due time.
-- Index: the partial index of such events, with one lookup for each key, however many events it has.
-- $keys_max int4
outboxd_candidates as (
    (
        select (ordering_key collate "C") as key, id, 1 as number
        from {table}
        where {has_key}
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
        order by (ordering_key collate "C"), id
        limit 1
    )
    union all
    select later.key, later.id, outboxd_candidates.number + 1
    from outboxd_candidates
    cross join lateral (
        select (ordering_key collate "C") as key, id
        from {table}
        where ordering_key is not null
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
            and (ordering_key collate "C") > outboxd_candidates.key
        order by (ordering_key collate "C"), id
        limit 1
    ) as later
    where outboxd_candidates.number < $keys_max
)

-- part: is_held
-- True if the ordering key {column} is blocked. The test looks at the key's first unfinished or DEAD event, which
-- blocks the key if it is DEAD, in back-off or scheduled.
(select status = 'DEAD' or {state} in ('backing_off', 'scheduled') {head_of {column}})

-- part: held
-- Lists the blocked keys.
-- Index: as in `candidates`, and the partial index on key and id. Locks: none.
-- The list may be incomplete, so the caller must still check each key that is not in it. The query reads only one page
-- if no key is blocked.
with recursive {candidates}
select outboxd_candidates.key::text
from outboxd_candidates
where {is_held outboxd_candidates.key}
