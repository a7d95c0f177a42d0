-- Finding the due events among many that are scheduled or back off, without reading those. Needs the indexes of 0016.

-- part: tried
-- 1 for an event that was tried, else 0. The first column of the index by due time.
(case when fail_count > 0 or last_retried_at is not null then 1 else 0 end)

-- part: by_due_time
-- The unfinished events, with the condition that lets the planner use that index.
from {table} where status in ('WAITING', 'FAILED') and {tried} < 2

-- name: are_many
-- Whether `due_ids` is worth its round trip: at least 20 events have a due time to come, among at least 500 unfinished ones.
-- Goes to the server with `claim::begin`.
-- Index: the one by due time, and the one of unfinished rows. Locks: none.
select coalesce(
    (
        select (select true from {table} where status in ('WAITING', 'FAILED') order by id desc offset 499 limit 1)
        {by_due_time} and {tried} in (0, 1) and available_at > statement_timestamp()
        order by {tried}, available_at
        offset 19
        limit 1
    ),
    false
) as are_many

-- name: due_ids
-- Where a claim has to look: `ids` are all due rows. If there are too many, it is null, and the claim reads the table from
-- `first_id` on.
-- Index: the two of 0016. Locks: none.
-- $first_id int8
-- $ids_max int8
-- $max_age float8
with due as materialized (
    -- Without a due time. These come in id order, so the first one is known however many there are.
    select untimed.*, false as is_timed
    from (values (0), (1)) as kinds (outboxd_tried), lateral (
        select id
        {by_due_time} and {tried} = outboxd_tried and available_at is null and id >= $first_id and {due}
        order by available_at, id
        limit $ids_max
    ) as untimed
    union all (
        select id, true
        {by_due_time} and {tried} in (0, 1) and available_at <= statement_timestamp() and id >= $first_id and {due}
        order by {tried}, available_at
        limit $ids_max
    )
    union all (
        select id, true
        from {table}
        where status in ('WAITING', 'FAILED')
            and available_at > statement_timestamp()
            and expired_at <= statement_timestamp()
            and id >= $first_id
        order by expired_at
        limit $ids_max
    )
),
-- No index finds the other events that are claimed before their due time, so the likeliest are looked at. The longest
-- back-offs show that the clock was set back or max_failures lowered. The first events are the first to reach max_age
-- during a back-off. A scheduled event does not reach it before it is due.
sample as (
    (
        select {state} as state
        {by_due_time} and {tried} = 1 and available_at > statement_timestamp()
        order by available_at desc
        limit 20
    )
    union all (
        select case when available_at > statement_timestamp() then {state} end
        from {table}
        where $max_age is not null and status = 'WAITING' and id >= $first_id
        order by id
        limit 20
    )
)
select
    case when reads_all then $first_id else coalesce(first_due, $first_id) end as first_id,
    case when is_complete and not is_dense and not reads_all then array(select id::bigint from due) end as ids
from (
    select
        min(id)::bigint as first_due,
        count(*) < $ids_max as is_complete,
        -- Many neighbouring rows are read faster in one scan than by a lookup for each.
        count(*) >= 500 and max(id)::numeric - min(id) < 2 * count(*) as is_dense,
        count(*) filter (where is_timed) >= $ids_max
            or exists (select from sample where state in ('due', 'at_limit', 'over_max_age')) as reads_all
    from due
) as counted
