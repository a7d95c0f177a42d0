-- Goes on top of table-v2.sql. The consumer `shipping` has handled the first of these events.
insert into event_outbox (id, event_id, event_type, payload, ordering_key, status, created_at, published_at)
overriding system value
select n, 'e' || n, 'order.paid', '{}', 'order-' || n, 'PUBLISHED', now() - interval '1 hour', now() - interval '1 hour'
from generate_series(100, 106) as n;
insert into event_inbox values ('shipping', 'e100', now() - interval '1 hour');

-- An event that a replay refuses.
insert into event_outbox (id, event_id, event_type, payload, headers, status, created_at, published_at)
overriding system value
values (107, 'e107', 'unsendable', '{}', '[]', 'PUBLISHED', now() - interval '1 hour', now() - interval '1 hour');

-- The checkpoints of three replays, each killed after row 102. The test sets `vhost` and `began_at`.
-- outboxd replay --to by-filter --type 'order.*' --since 7d
insert into event_outbox_replays values ('/', 'by-filter', '9296c195367ba3c3', '2026-12-25 09:28:49.654482+00', 102, 107, 0, 0, '{}');
-- seq 101 106 | outboxd replay --to by-ids --ids -
insert into event_outbox_replays values ('/', 'by-ids', '2017de506273648b', '2026-12-25 09:28:52.00947+00', 102, 106, 0, 0, '{}');
-- outboxd audit --consumer shipping --json | outboxd replay --to by-audit --ids -
insert into event_outbox_replays values ('/', 'by-audit', '94f953a243460215', '2026-12-25 09:28:53.837035+00', 102, 106, 0, 0, '{}');
