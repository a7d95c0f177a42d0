-- Locks a claim's rows again, after the table refused one of them and the claim was rolled back. Leaves out rows that were
-- claimed, tried, retried or replaced since. `retry` clears the time of the last attempt.
-- Parameters: $1 the ids; $2 how long ago they were claimed, in seconds; $3 their identities.
-- Index: primary key. Locks: as `claim_walk`.
select outbox.id::bigint
from {table} as outbox
join unnest($1, $3) as claimed (id, identity) on claimed.id = outbox.id
-- 0 stands for an identity that cannot be read.
where case claimed.identity when 0 then true else {identity} = claimed.identity end
    and status in ('WAITING', 'FAILED')
    -- An attempt that is dated ahead was made before the clock was set back. A column may hold whole seconds only.
    and not coalesce(
        last_retried_at between statement_timestamp() - make_interval(secs => $2) and clock_timestamp() + interval '1 second',
        false
    )
    and not coalesce(
        status = 'FAILED'
            and last_retried_at is null
            -- What is over its deadline is claimed whenever it is due, and was not made due again.
            and not coalesce(expired_at <= statement_timestamp(), false)
            and available_at > statement_timestamp() - make_interval(secs => $2),
        false
    )
for no key update of outbox skip locked
