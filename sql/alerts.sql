-- These statements read the facts from which `diagnosis::alerts` judges the outbox. They may run each minute, so each
-- reads a limited number of rows, however long the history or the backlog is. A search among the newest rows locks
-- every partition of the history, whatever its limit is.

-- part: waiting_columns
-- Lists the values of an unfinished event that `waits` needs.
-- $reads_texts bool: if false, every event counts as having no ordering key and no last_error
-- $in_doubt text[]: last_error begins with one of these texts after an attempt that has not raised fail_count
id::bigint,
case when $reads_texts then {real_key}::text end as key,
status = 'WAITING' as is_waiting,
case when {due} then coalesce({due_since}, created_at) end as due_at,
-- The time overstates the wait of an event that was scheduled or retried by hand, which is why a first failure is left
-- out. Nacks are not counted in the row, so a first nack cannot be told from a later one.
case
    when fail_count = 1 and not coalesce($reads_texts and (last_error::text collate "C") ^@ any($in_doubt), false) then null
    else {refused_since}
end as refused_at

-- name: waits
-- Returns, for each kind of wait, the event that has waited longest, and for how many seconds:
--   due        the event can be sent now
--   head       the same, but the event is WAITING and has a key, so it may have been blocked until recently
--   held_back  the event is due, but the first event of its key is DEAD, or was scheduled by the application
--   refused    the event has been attempted, and is still unfinished
-- An event behind one that backs off is not listed, because the wait of that earlier event is. Nor is an event behind one
-- that `retry --rate` has scheduled.
-- The sample has the first rows of each index, so that neither scheduled events nor a backlog hide an overdue event.
-- Index: the partial indexes on the ids of unfinished rows, on the ids of FAILED and DEAD rows, by due time, and on key
-- and id. Locks: none.
-- $rows_max int8: how many rows to read from each place
with outboxd_sample as materialized (
    (select {waiting_columns} from {table} as outbox where status in ('WAITING', 'FAILED') order by outbox.id limit $rows_max)
    union all
    (select {waiting_columns} from {table} as outbox where status in ('WAITING', 'FAILED') order by outbox.id desc limit $rows_max)
    union all
    select id, key, is_waiting, due_at, refused_at
    from (
        select {waiting_columns}, status = 'DEAD' as is_dead
        from {table} as outbox
        where status in ('FAILED', 'DEAD')
        order by outbox.id
        limit $rows_max
    ) as refused
    where not is_dead
    union all
    select by_due_time.*
    from (values (0), (1)) as kinds (outboxd_tried), lateral (
        (
            select {waiting_columns}
            {by_due_time} and {tried} = any(array[outboxd_tried]) and available_at is null
            order by {tried}, available_at
            limit $rows_max
        )
        union all (
            select {waiting_columns}
            {by_due_time} and {tried} = any(array[outboxd_tried]) and available_at <= statement_timestamp()
            order by {tried}, available_at
            limit $rows_max
        )
    ) as by_due_time
    where {has_due_indexes}
),
outboxd_waiting as (
    select
        case
            when key is null then 'due'
            else (
                select case
                    when head.id = outboxd_sample.id then case when outboxd_sample.is_waiting then 'head' else 'due' end
                    when status = 'DEAD' or {state} = 'scheduled' and last_error is null then 'held_back'
                end
                {head_of outboxd_sample.key}
            )
        end as kind,
        id,
        due_at as since
    from outboxd_sample
    where due_at is not null
    union all
    select 'refused', id, refused_at from outboxd_sample
)
select distinct on (kind) kind, id, greatest({age since}, 0) as seconds
from outboxd_waiting
where isfinite(since)
order by kind, since, id

-- part: is_dead_and_erased
-- True if the event is DEAD, and its secret payload has been erased. That happens only after the deadline, so the headers
-- of other events are not read.
case when status = 'DEAD' and {is_overdue} then {is_erased} else false end

-- name: dead
-- Counts the DEAD events among the oldest and the newest rows that are FAILED or DEAD. `more` is true if there are rows
-- between those, so that the count is a lower bound.
-- Index: the partial index on the ids of FAILED and DEAD rows. Locks: none.
-- $rows_max int8: how many rows to read at each end
with outboxd_oldest as materialized (
    select id, status, {is_dead_and_erased} as is_erased
    from {table}
    where status in ('FAILED', 'DEAD')
    order by id
    limit $rows_max
),
outboxd_newest as materialized (
    select id, status, {is_dead_and_erased} as is_erased
    from {table}
    where status in ('FAILED', 'DEAD') and id > (select max(id) from outboxd_oldest having count(*) >= $rows_max)
    order by id desc
    limit $rows_max
)
select
    count(*) filter (where status = 'DEAD') as dead,
    count(*) filter (where is_erased) as erased,
    (select count(*) from outboxd_newest) >= $rows_max as more
from (table outboxd_oldest union all table outboxd_newest) as both_ends

-- name: expired
-- Counts the events that have expired within the last hour, as `expiry_counts` does.
-- Index: the partial index of expired events. Locks: none.
select {expiry_counts}
from ({expired_lately}) as expired

-- name: expired_and_strays
-- Returns the results of `expired` and of `without_status` in one round trip.
-- Index: the partial index of expired events, and the primary key. Locks: none.
select * from (select {expiry_counts} from ({expired_lately}) as expired) as expiries cross join ({rows_without_status}) as strays

-- name: newest_expired_and_strays
-- Takes the place of `expired_and_strays` in a table without the index of expired events, and reads only the newest rows.
-- Index: primary key. Locks: none.
-- $rows_max int8: how many of the newest rows to read
select *
from (
    select {expiry_counts}
    from (select status, {expiry_columns} from {table} order by id desc limit $rows_max) as newest
    where status::text = 'EXPIRED' and {expiry_time} {is_within_last_hour} and not {is_given_up}
) as expiries
cross join ({rows_without_status}) as strays

-- part: expiry_time
-- Yields the time at which an event became EXPIRED. The relay writes that time into available_at.
coalesce(available_at, created_at)

-- part: is_within_last_hour
-- Follows a time, and is true if that time lies in the last hour. The extra minute allows for a column that rounds up.
between statement_timestamp() - interval '1 hour' and statement_timestamp() + interval '1 minute'

-- part: expiry_columns
-- Lists the columns that `expiry_counts` reads.
created_at, available_at, expired_at, fail_count, last_retried_at, last_error

-- part: expired_lately
-- Lists the events that have expired within the last hour and that nobody has given up, among the $rows_max latest.
-- $rows_max int8
select *
from (
    select {expiry_columns}
    from {table}
    where status = 'EXPIRED' and available_at {is_within_last_hour}
    order by available_at desc
    limit $rows_max
) as latest
where not {is_given_up}

-- part: expiry_counts
-- Counts expired events. `refused` counts those that have had a failed attempt, and `short_lived` those whose whole life was
-- shorter than the poll interval.
-- $in_doubt text[]: last_error begins with one of these texts after an attempt that has not raised fail_count
-- $interval float8: in seconds
count(*) as expired,
count(*) filter (
    where fail_count > 0 or (last_retried_at is not null and (last_error::text collate "C") ^@ any($in_doubt))
) as refused,
count(*) filter (where expired_at between created_at and created_at + make_interval(secs => $interval)) as short_lived

-- name: without_status
-- Counts the rows without a known status among the newest, and returns their lowest id.
-- Index: primary key. Locks: none.
{rows_without_status}

-- part: rows_without_status
-- Yields the result of `without_status`.
-- $rows_max int8: how many of the newest rows to read
select count(*) as strays, min(id)::bigint as first
from (select id, status from {table} order by id desc limit $rows_max) as newest
where {status} is null

-- name: future
-- Counts the newest unfinished rows whose created_at is over a minute in the future, and returns their lowest id.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $rows_max int8: how many of the newest unfinished rows to read
select count(*) as strays, min(id)::bigint as first
from (select id, created_at from {table} where status in ('WAITING', 'FAILED') order by id desc limit $rows_max) as newest
where created_at > statement_timestamp() + interval '1 minute'
