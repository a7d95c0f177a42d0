-- These statements serve the alert `unhandled`. It may run each minute, so each reads a limited number of rows.

-- name: sample
-- For each wait in $waits, picks events of the hour that ended that long ago.
-- A rare type must not drown among the others, so the sample has
-- the newest events of each type and destination, and the kinds take turns until it is full.
-- Index: the partial index on published_at. Locks: none.
-- $waits float8[]: in seconds before $now
-- $now float8: in seconds since 1970
-- $rows_max int8: how many of an hour's newest rows to read
-- $kind_max int4: how many events of one kind to pick
-- $sample_max int8
select array(
    select distinct picked.id
    from unnest($waits) as wait, lateral (
        select id
        from (
            select (array_agg(id::bigint))[1:$kind_max] as ids
            from (
                select id, event_type, exchange, routing_key
                from {table}
                where published_at between to_timestamp($now - wait - 3600) and to_timestamp($now - wait)
                order by published_at desc
                limit $rows_max
            ) as newest
            group by event_type::text collate "C", exchange::text collate "C", routing_key::text collate "C"
        ) as kinds, unnest(ids) with ordinality as of_kind (id, place)
        where id is not null
        order by place, id desc
        limit $sample_max
    ) as picked
) as ids

-- name: receipts
-- Returns, for each consumer, which of its events it has handled, and the oldest of its first rows. Each row also has the
-- inbox's cutoff, which {cutoff} yields, and its clock. Times are in seconds since 1970.
-- Index: primary key of the inbox. Locks: none.
-- $consumers text[]
-- $event_ids text[]: the events of all consumers, one consumer after another
-- $ends int4[]: the position of each consumer's last event
-- $rows_max int8: how many handled events of each consumer to search for the oldest, among at most 100 times as many rows
select
    receipts.ids,
    oldest.event_id as oldest_id,
    date_part('epoch', oldest.received_at::timestamptz) as oldest_time,
    date_part('epoch', ({cutoff})::timestamptz) as cutoff,
    date_part('epoch', statement_timestamp()) as clock
from unnest($consumers) with ordinality as consumers (name, number)
cross join lateral (
    select coalesce(array_agg(wanted.event_id), '{}') as ids
    from unnest(($event_ids)[coalesce(($ends)[number::int4 - 1], 0) + 1:($ends)[number::int4]]) as wanted (event_id)
    cross join lateral (select from event_inbox where consumer = name and event_id = wanted.event_id limit 1) as found
) as receipts
left join lateral (
    select event_id::text, received_at
    from (
        select event_id, received_at
        from (
            select event_id, received_at, {skip_reason} as reason
            from event_inbox
            where consumer = name
            order by event_id
            limit $rows_max * 100
        ) as first_rows
        where reason is null
        limit $rows_max
    ) as handled
    order by received_at
    limit 1
) as oldest on true
order by number
