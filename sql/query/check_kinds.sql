-- Counts the first and the last events of some statuses by type and destination. Texts are grouped and returned as bytes,
-- whatever their collation is.
-- Parameters: $1 how many events from either end; $2 the most groups; $3 rows to leave out; $4 whether only events with
-- an x-delay header count.
-- Index: the partial one of these statuses, from both ends (see `walk_begin`). Locks: none.
with seen as (
    (
        select id, event_type, exchange, routing_key, headers, ordering_key is null as keyless
        from {table}
        where status in ({statuses})
        order by id
        limit $1
    )
    union all
    (
        select id, event_type, exchange, routing_key, headers, ordering_key is null
        from {table}
        where status in ({statuses})
        order by id desc
        limit $1
    )
)
select
    convert_to(left(coalesce(event_type::text, ''), 256), {wire}),
    convert_to(left(exchange, 256), {wire}),
    convert_to(left(routing_key, 256), {wire}),
    count(distinct id),
    count(distinct id) filter (where keyless)
from seen
where case when id = any($3) then false else not $4 or strpos(headers::text, '"x-delay"') > 0 end
group by 1, 2, 3
order by 4 desc, 1
limit $2
