-- This index finds the events that have expired lately, for an alert. Most events are never in it.
create index {concurrently} if not exists {index_expired} on {table} (available_at) where status = 'EXPIRED';
