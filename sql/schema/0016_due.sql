-- This index lets a poll skip the events that are scheduled or in back-off. Its last condition is always true, and keeps
-- the planner from choosing the index for other statements, which it would slow down.
create index {concurrently} if not exists {index_due} on {table}
    ((case when fail_count > 0 or last_retried_at is not null then 1 else 0 end), available_at, id)
    where status in ('WAITING', 'FAILED')
        and (case when fail_count > 0 or last_retried_at is not null then 1 else 0 end) < 2;

-- This index finds the events that may expire before they are due. Most events are never in it.
create index {concurrently} if not exists {index_expiring} on {table} (expired_at)
    where available_at is not null and expired_at is not null and status in ('WAITING', 'FAILED');
