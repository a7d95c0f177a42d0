-- Lets a poll skip events that are scheduled or back off. The relay also works without these indexes, and then reads all
-- such events at each poll. On a large live table build them `concurrently`, as `outboxd init` does.

-- The unfinished events by their due time: first those that were never tried, then the others.
-- The last condition is always true. It keeps statements that do not repeat it from using this index, which would be slow
-- for them. Otherwise the planner may choose it when the statistics say that no event is unfinished.
create index {concurrently} if not exists {index_due} on {table}
    ((case when fail_count > 0 or last_retried_at is not null then 1 else 0 end), available_at, id)
    where status in ('WAITING', 'FAILED')
        and (case when fail_count > 0 or last_retried_at is not null then 1 else 0 end) < 2;

-- Those that may expire before their due time. Most events are never in it.
create index {concurrently} if not exists {index_expiring} on {table} (expired_at)
    where available_at is not null and expired_at is not null and status in ('WAITING', 'FAILED');
