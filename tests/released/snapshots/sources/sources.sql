-- The application's tables that outboxd.toml names.
create table outbox_messages (
    id text primary key,
    type text not null,
    order_id integer not null,
    content text not null,
    metadata jsonb,
    copy_to text,
    occurred_at timestamptz not null,
    send_at timestamptz,
    valid_until timestamptz,
    processed_at timestamptz
);

-- Two rows of one key, written in another order than that of `order_by`. A row's header wins over the route's.
insert into outbox_messages (id, type, order_id, content, metadata, occurred_at, valid_until) values
    ('0b9f6c1e-5a3d-4c7b-8e21-7d4f0a6b9c35', 'order.shipped', 7, '"größer {event_id}"',
        '{"ce-source": "/depot", "x-outboxd-priority": 3}', '2026-03-01 12:00:01+00', null),
    ('01ARZ3NDEKTSV4RRFFQ69G5FAV', 'order.paid', 7, '{"order": 7,  "total": 19.90}',
        null, '2026-03-01 12:00:00.25+00', '2100-01-01 00:00:00+00');

-- A row with its own destination gets its route's headers and body too. The quotes in its type are escaped.
insert into outbox_messages (id, type, order_id, content, copy_to, occurred_at) values
    ('5d1c2f80-93aa-4e06-b7f4-02c8e6a1d947', 'order."noted"', 8, '[]', 'archive', '2026-03-01 12:00:02+00');

-- These three are not sent: one is done, one is scheduled, and one is past its deadline.
insert into outbox_messages (id, type, order_id, content, occurred_at, processed_at, send_at, valid_until) values
    ('01ARZ3NDEKTSV4RRFFQ69G5FA1', 'order.paid', 1, '{}', '2026-03-01 11:00:00+00', '2026-03-01 11:00:01+00', null, null),
    ('01ARZ3NDEKTSV4RRFFQ69G5FA2', 'order.paid', 2, '{}', '2026-03-01 11:00:00+00', null, '2100-01-01 00:00:00+00', null),
    ('01ARZ3NDEKTSV4RRFFQ69G5FA3', 'order.paid', 3, '{}', '2026-03-01 11:00:00+00', null, null, '2026-03-01 11:30:00+00');

create schema tenant_a;
create table tenant_a.outbox (id bigint primary key, body jsonb not null, written_at timestamptz not null);
insert into tenant_a.outbox values (1, '{"invoice": 1}', '2026-03-02 08:00:00+00');

create schema tenant_b;
create table tenant_b.outbox (id bigint primary key, body jsonb not null, written_at timestamptz not null);
insert into tenant_b.outbox values (1, '{"invoice": 2}', '2026-03-02 09:00:00+00');
