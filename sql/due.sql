-- These parts decide when an event is due, and which ordering keys are blocked. Claims and the operator's commands
-- share these rules.

-- part: state
-- Yields the state of an unfinished event, which says whether a claim may take it now. No other SQL decides that.
--   expired, over_max_age, at_limit   claimed even before its due time, to become EXPIRED or DEAD unsent
--   backing_off, scheduled            not claimed: its available_at is in the future
--   young                             not claimed: younger than min_age, so the application may still send it
--   tried                             not claimed: tried during this drain, which could otherwise go on for ever
--   due                               claimed, to be sent
-- A column such as timestamp(0) may have rounded a time up. So the tests for young and tried subtract the largest
-- possible rounding error. `settle/early.rs` keeps a drain from repeating the attempts that this rule then misses.
-- A wrong clock strands no event, with one exception. An event that an operator retried just before the clock was set
-- back counts as scheduled. It waits for the old time, unless someone sets its available_at to null.
-- $min_age float8: in seconds
-- $max_age float8: in seconds, or null
-- $max_failures int4
-- $drain_age float8: how long this drain has run, in seconds
case
    when expired_at <= statement_timestamp() then 'expired'
    -- A scheduled event ages from its due time. A back-off does not make an event younger.
    when status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and ({keeps_schedule} and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    -- The last attempt is dated in the future, which has two possible causes. If the clock was set back since the
    -- attempt, the back-off is ignored. But a column without a time zone also reads an hour ahead just before summer
    -- time ends, and then the back-off must hold. Comparing local times tells the two cases apart.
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
            -- `outboxd retry` clears fail_count and last_retried_at, so the events that it spreads over time count as
            -- scheduled.
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    -- The application's clock may be a little ahead, so an event from the near future is young. An event that is dated
    -- further ahead than min_age and 60 s is not young, or it would wait until that date.
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - {created_at_rounding})
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - {last_retried_at_rounding})
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end

-- part: keeps_schedule
-- True if available_at is still the time for which the event was scheduled. The first unconfirmed attempts do not
-- change available_at, but a back-off replaces it with a time after the attempt.
(coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at))

-- part: due
-- True if a claim may take an unfinished event now.
({state} not in ('backing_off', 'scheduled', 'young', 'tried'))

-- part: candidates
-- Defines a recursive table expression that finds, for each key, the first event that may block the key. Such an event
-- is DEAD or has a due time.
-- Index: the partial index on key and id of such events, with one lookup for each key, however many events it has.
-- $keys_max int4
candidates as (
    (
        select (ordering_key collate "C") as key, id, 1 as number
        from {table}
        where ordering_key is not null
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
        order by (ordering_key collate "C"), id
        limit 1
    )
    union all
    select later.key, later.id, candidates.number + 1
    from candidates
    cross join lateral (
        select (ordering_key collate "C") as key, id
        from {table}
        where ordering_key is not null
            and status in ({holding})
            and (status = 'DEAD' or available_at is not null)
            and (ordering_key collate "C") > candidates.key
        order by (ordering_key collate "C"), id
        limit 1
    ) as later
    where candidates.number < $keys_max
)

-- part: is_held
-- True if the key {column} is blocked, because its head (see `head_of`) is DEAD, in back-off or scheduled.
(select status = 'DEAD' or {state} in ('backing_off', 'scheduled') {head_of {column}})

-- part: held
-- Lists the blocked keys.
-- Index: as in `candidates`, and the partial index on key and id. Locks: none.
-- The list may be incomplete, so the caller must still check each key that is not in it. The query reads only one page
-- if no key is blocked.
with recursive {candidates}
select candidates.key::text
from candidates
where {is_held candidates.key}
