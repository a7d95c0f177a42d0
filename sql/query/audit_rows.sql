-- What an audit needs of some rows. Times are in seconds since 1970.
-- Parameters: $1 the row ids. Index: primary key. Locks: none.
select
    id::bigint,
    convert_to(left(event_id::text, 256), {wire}) as event_id,
    convert_to(left(event_type::text, 256), {wire}) as event_type,
    convert_to(left(ordering_key, 1024), {wire}) as ordering_key,
    date_part('epoch', created_at::timestamptz) as created,
    {published} as published,
    coalesce(expired_at <= statement_timestamp(), false) as expired
from {table} as outbox
where id = any($1)
order by outbox.id
