-- Only for an application's own table, and only if no index of its own does the job.

-- Stage 1 and operators look events up by their id.
create index {concurrently} if not exists {index_event_id} on {table} (event_id);

-- An index on a char(n) column does not serve a comparison with a text. This one does.
create index {concurrently} if not exists {index_event_text} on {table} ((event_id::text));
