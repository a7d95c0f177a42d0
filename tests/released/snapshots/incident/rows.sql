-- The consumer `billing` has lost `paid`, but has handled a later event of its key. It has also lost a secret event.
insert into event_outbox (event_id, event_type, payload, ordering_key, headers, status, created_at, published_at)
select event_id, 'order.' || event_id, '{}', key, headers::jsonb, 'PUBLISHED', now() - interval '1 hour', now() - interval '1 hour'
from (
    values ('created', 'order-7', null), ('paid', 'order-7', null), ('shipped', 'order-7', null),
        ('pin', null, '{"x-outboxd-erased": true}')
) as events (event_id, key, headers);
insert into event_inbox values ('billing', 'created', now() - interval '1 hour'), ('billing', 'shipped', now() - interval '1 hour');

-- This event is older than the inbox's cutoff.
insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
values ('old', 'order.created', '{}', 'PUBLISHED', now() - interval '3 days', now() - interval '3 days');
insert into event_inbox_purged (received_before) values (now() - interval '2 days');

-- A dead event blocks its key, and a reminder is cancelled.
insert into event_outbox (event_id, event_type, payload, ordering_key, status, fail_count, last_error, last_retried_at)
values ('dead', 'order.paid', '{}', 'order-8', 'DEAD', 3, 'NO_ROUTE (312): there is no queue "order.paid"', now());
select outbox_append('order.shipped', '{}', 'order-8', event_id => 'behind');
select outbox_append('order.reminder', '{}', available_in => '1 day', event_id => 'reminder');
select outbox_cancel('reminder');
