-- The events that outboxd.toml is run on. The payloads are binary, because one of them is not UTF-8.
alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8');

insert into event_outbox (event_id, event_type, payload, ordering_key, headers, exchange, created_at) values
    ('with-properties', 'order.paid', '{"order": 7}', 'order-7',
        '{"tenant": "acme", "x-outboxd-priority": 3, "x-outboxd-correlation-id": "request-1",
            "x-outboxd-reply-to": "answers", "x-outboxd-content-encoding": "identity"}',
        null, '2026-03-01 12:00:00+00'),
    ('without-content-type', 'invoice.sent', 'größer', 'invoice-1', null, null, '2026-03-01 12:00:01+00'),
    ('own-content-type', 'invoice.sent', '7', 'invoice-1', '{"x-outboxd-content-type": "text/plain"}', null,
        '2026-03-01 12:00:02+00'),
    ('not-mandatory', 'price.changed', '{}', null, null, null, '2026-03-01 12:00:03+00'),
    ('binary', 'image.stored', '\xff00fe', null, null, null, '2026-03-01 12:00:04+00'),
    ('own-exchange', 'note.written', '{}', null, null, 'named-by-a-row', '2026-03-01 12:00:05+00');

-- These three are not sent: one lacks the key that its route needs, one has invalid headers, and one is past its deadline.
insert into event_outbox (event_id, event_type, payload, headers, created_at, expired_at) values
    ('refused', 'order.paid', '{}', null, '2026-03-01 12:00:06+00', null),
    ('dead', 'invoice.sent', '{}', '{"CC": 1}', '2026-03-01 12:00:07+00', null),
    ('expired', 'invoice.sent', '{}', null, '2026-03-01 12:00:08+00', '2026-03-01 12:30:00+00');
