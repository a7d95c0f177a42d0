-- The rows that a late confirm is still good for: unfinished, holding the same event, and not retried by an operator since.
-- A retry shows in last_error until the next attempt, and makes the row FAILED. Part of several statements.
-- Parameters: those of `late_lock`. Index: primary key. A column may hold whole seconds only.
from {table} as outbox
join unnest($1, $2, $4, $5) as confirmed (id, retried, age, identity) on confirmed.id = outbox.id
where coalesce({identity} = confirmed.identity, true)
    and outbox.status in ('WAITING', 'FAILED')
    and case
        -- See `claim/unreadable.rs`. Reading it here would fail all late confirms.
        when confirmed.retried like '%: last_error cannot be read' then true
        else not coalesce(outbox.last_error collate "C" like any ($3), false)
            or left(outbox.last_error, 1000) = confirmed.retried
    end
    and (
        outbox.status = 'WAITING'
        or outbox.last_retried_at is null
        or outbox.last_retried_at <= statement_timestamp() - make_interval(secs => confirmed.age) + interval '1 second'
    )
