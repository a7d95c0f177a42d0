-- Which of these events are unfinished and not as this transaction wrote them: a trigger has silently undone the change.
-- Parameters, one entry per event: $1 ids; $2 the fail count if it is to be FAILED; $3 last_error if it is unconfirmed. An
-- event with neither is to be finished. The tests are those that the settle statements return.
-- Index: primary key. Locks: none.
select outbox.id::bigint
from {table} as outbox
join unnest($1, $2, $3) as settled (id, fail_count, note) on settled.id = outbox.id
where outbox.id = any($1)
    and outbox.status in ('WAITING', 'FAILED')
    and not coalesce(
        (
            outbox.status = 'FAILED'
            and outbox.fail_count = settled.fail_count
            and outbox.available_at >= now() - interval '1 second'
        )
        or split_part(outbox.last_error collate "C", ':', 1) = split_part(settled.note, ':', 1),
        false
    )
