-- This index finds the events that were published in a period, for an operator. Another program may have set only the
-- status or only the time. COALESCE keeps the planner from choosing the index for a statement that names only the status.
create index {concurrently} if not exists {index_published_at} on {table} (published_at)
    where published_at is not null or coalesce(status = 'PUBLISHED', false);
