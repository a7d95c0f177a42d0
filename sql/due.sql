-- When an event is due, and which keys are held back. Claims and the operator's commands share these rules.

-- part: state
-- Why an unfinished event is or is not to be claimed now. This is the only place that decides it.
--   expired, over_max_age, at_limit   claimed whatever its due time, to be ended unsent
--   backing_off, scheduled            its available_at has not come
--   young                             stage 1 still has its chance
--   tried                             tried during this drain; without this rule a drain could go on for ever
--   due                               claimed, to be sent
-- A column such as timestamp(0) may have rounded a time up. So an event counts as young or tried only if it would without
-- that rounding. `settle/early.rs` keeps a drain from repeating the attempts that this rule then misses.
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
    -- The last attempt is dated in the future. If the clock was set back since, the back-off is void. But a column
    -- without a zone also reads an hour ahead before summer time ends, and there the back-off must hold. Local
    -- time tells the two apart.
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
            -- `retry` clears both columns, so the events that it spreads over time are scheduled.
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    -- An application's clock may be a little ahead. An event that is dated further ahead is old enough.
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - {created_at_rounding})
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - {last_retried_at_rounding})
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end

-- part: keeps_schedule
-- Whether available_at is still the time that the event was scheduled for. The first attempts without a confirm leave it as
-- it is. A back-off replaces it with a time after the attempt.
(coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at))

-- part: due
-- Whether an unfinished event is to be claimed now.
({state} not in ('backing_off', 'scheduled', 'young', 'tried'))

-- part: candidates
-- For each key, its first event that may hold the key back: one that is dead or has a due time. A recursive table expression.
-- Index: the one of such events; one step for each key, however many events the key has.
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
-- Whether the first unfinished event of this key is dead, backs off or is scheduled.
(select status = 'DEAD' or {state} in ('backing_off', 'scheduled') {head_of {column}})

-- part: held
-- All such keys.
-- Index: that of `candidates`, and the one on key and id. Locks: none.
-- The list is only a hint, so its user must still check each key that it lacks. It reads one page when nothing is held.
with recursive {candidates}
select candidates.key::text
from candidates
where {is_held candidates.key}
