-- The sources of outboxd.toml. `idle` has only rows that are done, `busy` has a pending row, and `unused` has no row.
create table idle (
    position int primary key, name text unique, kind text, content text, aggregate text, written_at timestamptz,
    sent_at timestamptz);
create table busy (like idle including all);
create table unused (like idle including all);

insert into idle values
    (2, 'newest', 'order.shipped', '{"order": 7}', 'order-7', '2026-03-01 12:00:01+00', '2026-03-01 12:01:00+00'),
    (1, 'oldest', 'order.paid', '{"order": 7}', 'order-7', '2026-03-01 12:00:00+00', '2026-03-01 12:01:00+00');
insert into busy values
    (1, 'done', 'order.paid', '{"order": 8}', null, '2026-03-01 12:00:02+00', '2026-03-01 12:01:00+00'),
    (2, 'pending', 'order.paid', '{"order": 9}', null, '2026-03-01 12:00:03+00', null);
