-- An audit uses these statements to read PUBLISHED events.

-- name: id_range
-- Returns the lowest and the highest row id. Both are null if the table is empty.
-- Index: primary key. Locks: none.
select
    (select id from {table} where id is not null order by id limit 1)::bigint as first,
    (select id from {table} where id is not null order by id desc limit 1)::bigint as last

-- name: rows
-- Returns the values that an audit needs from the given rows. Times are in seconds since 1970.
-- Index: primary key. Locks: none.
-- $ids int8[]
select
    id::bigint,
    convert_to(left(event_id::text, 256), {wire}) as event_id,
    convert_to(left(event_type::text, 256), {wire}) as event_type,
    convert_to(left(ordering_key, 1024), {wire}) as ordering_key,
    convert_to(left(exchange::text, 256), {wire}) as exchange,
    convert_to(left(routing_key::text, 256), {wire}) as routing_key,
    date_part('epoch', created_at::timestamptz) as created,
    date_part('epoch', available_at::timestamptz) as due,
    case when status::text = 'PUBLISHED' then date_part('epoch', {published}) end as published,
    coalesce({is_overdue}, false) as expired
from {table} as outbox
where id = any($ids)
order by outbox.id
