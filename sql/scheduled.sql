-- These statements find the due events without reading the many events that may be scheduled or in back-off. They need
-- the indexes of schema/0016_due.sql.
--
-- A `once` that reaches its limit on events or time may still read all scheduled events, to tell whether more is due.

-- part: tried
-- Yields 1 for an event that has been attempted, and otherwise 0. This is the first column of the index by due time.
(case when fail_count > 0 or last_retried_at is not null then 1 else 0 end)

-- part: by_due_time
-- Selects from the unfinished events. The last condition is always true, but the planner uses the index by due time
-- only for a query that has it.
from {table} where status in ('WAITING', 'FAILED') and {tried} < 2

-- part: could_have_come
-- True if an event's due time may have come. In the hour before summer time ends, a time without a zone is read as the
-- later of two equal local times, and an event may be due all the same (see `state`). So local times are compared.
(available_at <= statement_timestamp()::timestamp)

-- part: first_that_could_be_due
-- Returns a row if an unfinished event has reached its due time or its deadline, or has no due time. If {counts_attempted}
-- is true, each attempted event counts too. Each branch begins at its latest entry, because the dead rows are older.
-- Index: the partial indexes by due time and on expired_at.
(select true as found {by_due_time} and {tried} in (0, 1) and {could_have_come} order by {tried} desc, available_at desc limit 1)
union all (
    select true from {table} where status in ('WAITING', 'FAILED') and available_at is not null and {is_overdue}
    order by expired_at desc limit 1
)
union all (
    -- With a condition that is always false, the plan would have a disabled sort, whose high cost causes JIT compilation.
    select true {by_due_time} and {tried} = any(array[1]) order by {tried} desc, available_at desc limit {counts_attempted}::int
)
union all
(select true {by_due_time} and {tried} in (0, 1) and available_at is null order by {tried} desc, available_at desc, id desc limit 1)
limit 1

-- name: are_all
-- Returns whether there are unfinished events, all are scheduled for later and were never attempted, and none is DEAD.
-- Index: as in `first_that_could_be_due`, and the partial index on the ids of FAILED and DEAD rows. Locks: none.
select coalesce(
    (select true from {table} where status in ('FAILED', 'DEAD') order by id desc limit 1),
    ({first_that_could_be_due})
) is null and (
    select true {by_due_time} and {tried} = any(array[0]) and available_at > statement_timestamp()
    order by {tried} desc, available_at desc
    limit 1
) is not null as are_all

-- name: are_many
-- Returns whether a claim should first look up the due events with the statement `due_ids`, which costs a round trip. The
-- statement is sent together with `claim::begin`.
-- Index: as in `has_many_scheduled`. Locks: none.
select {has_many_scheduled} as are_many

-- part: has_many_scheduled
-- True if at least 500 events are unfinished, and at least 20 of them have a due time in the future.
-- Index: the partial index by due time, and the partial index on the ids of unfinished rows.
coalesce(
    (
        select (select true from {table} where status in ('WAITING', 'FAILED') order by id desc offset 499 limit 1)
        {by_due_time} and {tried} in (0, 1) and available_at > statement_timestamp()
        order by {tried}, available_at
        offset 19
        limit 1
    ),
    false
)

-- name: counted
-- Counts the events that were never attempted, and have reached neither their due time nor their deadline. They are
-- scheduled, whatever the settings are, so their rows need not be read. `ids` lists all other unfinished rows. Looking those
-- up pays only if they are under a tenth of the unfinished rows, so the statement otherwise returns no row.
-- Index: the partial indexes by due time, on expired_at, and on the ids of unfinished rows. Locks: none.
-- $ids_max int8
select ids, unfinished - listed as scheduled
from (select {unfinished_rows} as unfinished offset 0) as total, lateral (
    select coalesce(array_remove(array_agg(id::bigint), null), '{}') as ids, count(*) as listed
    from (
        (select id {by_due_time} and {tried} = any(array[1]) order by {tried}, available_at)
        union all
        (select id {by_due_time} and {tried} = any(array[0]) and available_at is null order by {tried}, available_at)
        union all (
            select id {by_due_time} and {tried} = any(array[0]) and available_at <= statement_timestamp()
            order by {tried}, available_at
        )
        union all (
            select id
            from {table}
            where status in ('WAITING', 'FAILED') and available_at > statement_timestamp() and {is_overdue} and ({tried} = 0) is true
            order by expired_at
        )
        limit least(unfinished / 10, $ids_max)
    ) as others
) as counted
where {has_many_scheduled} and listed < least(unfinished / 10, $ids_max)

-- name: due_ids
-- Tells a claim where to look. The result `ids` lists all due rows. If there are too many, `ids` is null, and the claim
-- reads the table from `first_id` on.
-- Index: the partial indexes by due time, on expired_at, and on the ids of unfinished rows. Locks: none.
-- $first_id int8
-- $ids_max int8
-- $max_age float8
with outboxd_due as materialized (
    -- This branch finds the events without a due time. They come in id order, so the lowest id is found even if the
    -- limit cuts the list.
    select untimed.*, false as is_timed
    from (values (0), (1)) as kinds (outboxd_tried), lateral (
        select id
        {by_due_time} and {tried} = any(array[outboxd_tried]) and available_at is null and id >= $first_id and {due}
        order by {tried}, available_at, id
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
            and {is_overdue}
            and id >= $first_id
        order by expired_at
        limit $ids_max
    )
),
-- An event must also be claimed before its due time if the clock was set back, if max_failures was lowered, or if it
-- has reached max_age. No index finds such events, so the likeliest rows are sampled: the events with the longest
-- back-offs for the first two cases, and the oldest events for the third. A scheduled event cannot reach max_age before
-- it is due.
-- An event that the sample misses is handled at its due time.
outboxd_sample as (
    (
        select {state} as state
        {by_due_time} and {tried} = any(array[1]) and available_at > statement_timestamp()
        order by {tried} desc, available_at desc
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
    case when is_complete and not is_dense and not reads_all then array(select id::bigint from outboxd_due) end as ids
from (
    select
        min(id)::bigint as first_due,
        count(*) < $ids_max as is_complete,
        -- Many neighbouring rows are read faster in one scan than by a lookup for each.
        count(*) >= 500 and max(id)::numeric - min(id) < 2 * count(*) as is_dense,
        count(*) filter (where is_timed) >= $ids_max
            or exists (select from outboxd_sample where state in ('due', 'at_limit', 'over_max_age')) as reads_all
    from outboxd_due
) as counted
