-- Whether an unfinished event is to be claimed now. This is the only place that decides it.
-- Parameters: $1 min_age and $2 max_age in seconds ($2 null for none); $3 max_failures; $4 the age of this drain in seconds.
--
-- The expression between the two marks is also a part by itself, named `state`. It says why:
--   expired, over_max_age, at_limit   claimed whatever its due time, to be ended unsent
--   backing_off, scheduled            its available_at has not come
--   young                             stage 1 still has its chance
--   tried                             tried during this drain; without this rule a drain could go on for ever
--   due                               claimed, to be sent
(
    -- <state>
    case
        when expired_at <= statement_timestamp() then 'expired'
        when status = 'WAITING' and created_at < statement_timestamp() - make_interval(secs => $2) then 'over_max_age'
        when status = 'FAILED' and fail_count >= $3 then 'at_limit'
        -- The last attempt is dated in the future. If the clock was set back since, the back-off is void. But a column
        -- without a zone also reads an hour ahead before summer time ends, and there the back-off must hold. Local
        -- time tells the two apart.
        when last_retried_at > statement_timestamp() + interval '1 minute'
            and (status = 'FAILED' or last_error is not null)
            and available_at is distinct from 'infinity' then
            case
                when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
                when available_at > statement_timestamp()::timestamp then 'backing_off'
                when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $4) then 'tried'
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
            and created_at > statement_timestamp() - make_interval(secs => $1)
            and created_at <= statement_timestamp() + make_interval(secs => greatest($1, 60)) then 'young'
        when last_retried_at >= statement_timestamp() - make_interval(secs => $4)
            and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
        else 'due'
    end
    -- <state>
    not in ('backing_off', 'scheduled', 'young', 'tried')
)
