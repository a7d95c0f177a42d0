-- A backlog of which outboxd reads only a part: 51,000 keys that a DEAD event blocks, and 204,000 events that
-- are held back behind those.
insert into event_outbox (event_id, event_type, payload, ordering_key, status, fail_count, last_error, created_at)
select 'dead-' || n, 't', '{}', n, 'DEAD', 3, 'NO_ROUTE (312): there is no queue "t"', now() - interval '1 hour'
from generate_series(1, 51000) as n;

insert into event_outbox (event_id, event_type, payload, ordering_key, created_at)
select 'held-' || n, 't', '{}', n % 51000 + 1, now() - interval '1 hour'
from generate_series(1, 204000) as n;
