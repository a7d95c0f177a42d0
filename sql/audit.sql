-- PUBLISHED events, as an audit reads them.

-- part: published
-- When a PUBLISHED row was published, in seconds since 1970; null if that is not known. Programs that know only the
-- original nine columns leave published_at empty.
date_part('epoch', coalesce(published_at::timestamptz, last_retried_at::timestamptz, created_at::timestamptz))

-- part: published_within
-- Whether an audit or a replay means a row.
-- $since float8: in seconds since 1970. Each of the three is null for no condition
-- $until float8
-- $last_id int8
($since is null or {published} >= $since) and ($until is null or {published} <= $until) and ($last_id is null or id <= $last_id)

-- name: id_range
-- The lowest and the highest row id; null in an empty table.
-- Index: primary key. Locks: none.
select min(id)::bigint as first, max(id)::bigint as last from {table}

-- name: rows
-- What an audit needs of some rows. Times are in seconds since 1970.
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
    case when status::text = 'PUBLISHED' then {published} end as published,
    coalesce(expired_at <= statement_timestamp(), false) as expired
from {table} as outbox
where id = any($ids)
order by outbox.id
