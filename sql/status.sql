-- These statements summarise the table and its server for `status`, the metrics and the status page.

-- name: counts
-- Counts the events by status. For a status that is not one of ours, the id of an example row is returned instead of
-- the status, because the stored text may be invalid and would then fail the query.
-- Scans the table. Locks: none.
select {status} as status, events, example
from (select status, count(*) as events, min(id)::bigint as example from {counted_rows} group by status) as counted

-- part: counted_rows
-- Names the rows that `counts` reads.
{table}

-- part: some_counted_rows
-- Replaces `counted_rows` for a caller that wants the counts only of a small table.
-- $rows_max int8
(select status, id from {table} limit $rows_max) as some_rows

-- name: unfinished_counts
-- Counts the WAITING, FAILED and DEAD events. Finished rows are not read, however many there are.
-- Index: the partial indexes on the ids of unfinished rows and of FAILED and DEAD rows.
-- Locks: none.
select {unfinished_rows} - failed as waiting, failed, dead
from (
    select count(*) filter (where status = 'FAILED') as failed, count(*) filter (where status = 'DEAD') as dead
    from (select status from {table} where status in ('FAILED', 'DEAD') order by id) as rows
) as refused

-- part: unfinished_rows
-- Yields the number of WAITING and FAILED events. The query names no column beside the id, so that the index alone can
-- answer it.
-- Index: the partial index on the ids of unfinished rows.
(select count(*) from (select from {table} where status in ('WAITING', 'FAILED') order by id) as rows)

-- part: due_since
-- Yields the time at which an event became due. Any wait for an earlier event of its key is ignored.
-- $min_age float8
nullif(
    greatest(
        available_at,
        case
            when status = 'FAILED' then last_retried_at
            when created_at <= statement_timestamp() then created_at + make_interval(secs => $min_age)
        end
    ),
    '-infinity'
)

-- part: refused_since
-- Yields a time if an unfinished event was refused: it has failed, or has had to back off after sends without a confirm.
-- No column says when that first happened, so the time is created_at.
case
    when not isfinite(created_at) then null
    when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then created_at
    when status = 'WAITING' and last_error is not null and available_at > last_retried_at then created_at
end

-- part: backlog_columns
-- Lists the values of an unfinished event that `backlog` needs.
-- $by_key bool: whether to read ordering keys. If false, every event counts as having no key
id,
case when $by_key then {real_key}::text end as key,
status = 'WAITING' as is_waiting,
{state} as state,
{due_since} as due_at,
{refused_since} as refused_at

-- part: waits_for_due_time
-- True if an event is scheduled or in back-off.
coalesce(available_at > statement_timestamp() and {state} in ('backing_off', 'scheduled'), false)

-- name: backlog
-- Counts the unfinished events by their state, and by whether an earlier event of their key holds them back. Events
-- that are scheduled or in back-off are all counted, because they need no lookup of their key. Of the other events,
-- only the oldest and the newest are counted.
-- Reading both ends keeps a large blocked backlog from hiding new events that nobody sends.
-- Index: the partial index on the ids of unfinished rows, and the index of `candidates` once for each key. Locks: none,
-- so an event that a relay is sending counts as due. The statement has no join, whose method would depend on
-- statistics.
-- $rows_max int8: how many events to read at each end, or null for all
-- $ids int8[]: if not null, only these rows are read
--
-- `due_for` is the longest time that an event has been due. It covers only events without a key, and FAILED events that
-- are the first of their key. A WAITING event that is now the first of its key may have been blocked by an earlier
-- event until recently, so its age could overstate the relay's lag. The oldest such event is therefore returned
-- separately as `head`, and the statement `heads_due_for` subtracts the time for which its key was blocked.
with outboxd_oldest as materialized (
    select {backlog_columns}
    from {table}
    where status in ('WAITING', 'FAILED') and ($ids is null or id = any($ids)) and not {waits_for_due_time}
    order by id
    limit $rows_max
),
outboxd_newest as materialized (
    select {backlog_columns}
    from {table}
    where status in ('WAITING', 'FAILED') and ($ids is null or id = any($ids)) and not {waits_for_due_time}
        and id > (select max(id) from outboxd_oldest having count(*) >= $rows_max)
    order by id desc
    limit $rows_max
),
outboxd_placed as (
    select
        *,
        state in ('backing_off', 'scheduled', 'young', 'tried') as blocks,
        key is not null and row_number() over (partition by key order by id) = 1 as is_first
    from (select * from outboxd_oldest union all select * from outboxd_newest) as both_ends
),
outboxd_judged as (
    select
        *,
        key is not null and coalesce(
            id > min(
                case
                    when blocks then id
                    -- The event that blocks the key may be DEAD or wait for its due time. Such events were not read
                    -- above, so they are looked up here.
                    when is_first then (
                        select id
                        from {table}
                        where {of_key outboxd_placed.key}
                            and status in ({holding})
                            and (status = 'DEAD' or available_at is not null)
                            and (status = 'DEAD' or not {due})
                        {key_order}
                        limit 1
                    )
                end
            ) over (partition by key order by id),
            false
        ) as held
    from outboxd_placed
),
outboxd_counted as (
    select
        state,
        held,
        count(*) as events,
        min(due_at) filter (where key is null or is_first and not is_waiting) as due_at,
        -- Arrays are compared by their first elements, so this finds the earliest time together with its row.
        min(array[date_part('epoch', due_at)::bigint, id::bigint])
            filter (where is_first and is_waiting and isfinite(due_at)) as head,
        min(due_at) filter (where is_first and is_waiting) as head_due_at,
        min(refused_at) as refused_at,
        null::timestamptz as first_available_at,
        null::boolean as has_failed
    from outboxd_judged
    group by state, held
    union all
    select state, false, count(*), null, null, null, min(refused_at), min(available_at), bool_or(not is_waiting)
    from (
        select {backlog_columns}, available_at
        from {table}
        where status in ('WAITING', 'FAILED') and ($ids is null or id = any($ids)) and available_at > statement_timestamp()
        order by id
    ) as later
    where state in ('backing_off', 'scheduled')
    group by state
)
select
    state,
    held,
    events,
    greatest({age due_at}, 0) as due_for,
    head[2] as head,
    greatest({age head_due_at}, 0) as head_due_for,
    case when refused_at is not null then greatest({age refused_at}, 0) end as refused_age,
    {time first_available_at} as next_due_at,
    -{age first_available_at} as next_due_in,
    has_failed,
    coalesce((select count(*) from outboxd_newest) >= $rows_max, false) as more
from outboxd_counted

-- part: released_at
-- Yields the time at which a finished row stopped blocking its key. available_at has the end of a back-off, a scheduled
-- time, or the time of a `retry` or `skip`. A row that was skipped before its time has that of the skip in last_retried_at.
case when available_at <= statement_timestamp() then available_at when status::text = 'SKIPPED' then last_retried_at end

-- name: heads_due_for
-- Returns the longest time for which the first unfinished event of an ordering key has been due, and that event's id.
-- Only rows with an id of at least $head are considered.
-- The time during which the key was blocked does not count. The last block ended at the latest `released_at` of the
-- key's finished events. So a key that was never blocked, and is only sent too slowly, still shows its lag.
-- Index: the primary key (no index finds a key's finished events), and the partial index on key and id. Locks: none.
-- $head int8: a row id
-- $before_max int8: how many rows to read before $head
-- $after_max int8: how many rows to read from $head on
with outboxd_nearby as (
    (
        select id, ordering_key, status, {released_at} as released_at, null::timestamptz as due_at
        from {table}
        where id < $head
        order by id desc
        limit $before_max
    )
    union all (
        select id, ordering_key, status, {released_at}, case when status in ('WAITING', 'FAILED') and {due} then {due_since} end
        from {table}
        where id >= $head
        order by id
        limit $after_max
    )
),
outboxd_released as (
    select
        id,
        (ordering_key collate "C") as key,
        due_at is not null as is_due,
        greatest(
            due_at,
            max(released_at) filter (where due_at is null) over (partition by (ordering_key collate "C") order by id)
        ) as due_at
    from outboxd_nearby
    where {has_key}
        and (due_at is not null or status not in ({holding}) and released_at is not null)
)
select greatest({age due_at}, 0) as due_for, id::bigint
from (
    -- Only a key's first due event can be its head, so the head is looked up at most once for each key.
    select *
    from (select distinct on (key) * from outboxd_released where is_due order by key, id) as first_of_key
    order by due_at, id
    offset 0
) as candidate
where id = (select id {head_of candidate.key})
order by due_at, id
limit 1

-- name: has_due
-- Returns a row if any event can be sent now, which means that it is due, and either has no ordering key or is its
-- key's first unfinished or DEAD event. {held} lists blocked keys once, which saves an index lookup for each of their
-- events.
-- Index: the partial index on the ids of unfinished rows, up to the first such event, and the partial index on key and
-- id. Locks: none.
select true
from {table} as outbox
where status in ('WAITING', 'FAILED')
    and {due}
    and case
        when not {has_key} then true
        when (ordering_key::text collate "C") in ({held}) then false
        else id = (select id {head_of outbox.ordering_key})
    end
order by id
limit 1

-- name: blocked_keys
-- Lists the events that block their keys. DEAD and FAILED events come before WAITING ones, and within each group the
-- event that has gone the longest without an attempt comes first.
-- Index: the partial index on the ids of FAILED and DEAD rows, so that many scheduled events cannot hide those rows;
-- the index of `candidates`; and the partial index on key and id.
-- Locks: none. Returns at least one row.
-- $keys_max int4: how many keys the part `candidates` reads, and also how many FAILED or DEAD events to read
-- $heads_max int8: how many events to return
-- $depth_max int8: how many waiting events to count at most for each key
with recursive {candidates},
outboxd_refused as materialized (
    select {real_key} as key
    from {table}
    where status in ('FAILED', 'DEAD')
    order by id
    limit $keys_max
),
outboxd_unfinished as not materialized (
    select
        id,
        (ordering_key collate "C") as key,
        status,
        {state} as state,
        last_error is not null as has_error,
        coalesce(last_retried_at, created_at) as since
    from {table}
    where status in ({holding})
),
outboxd_blocked as materialized (
    select head.*
    from (select key from outboxd_refused union select key from outboxd_candidates) as keys
    cross join lateral (select * from outboxd_unfinished where key between keys.key and keys.key order by key, id limit 1) as head
    where case
        when head.status = 'DEAD' then true
        when head.state not in ('backing_off', 'scheduled') then false
        -- A FAILED event is not reported if it is merely waiting for the due time that `outboxd retry` gave it. Such an
        -- event has the state 'scheduled' and a last_error.
        when head.status = 'FAILED' then head.state = 'backing_off' or not head.has_error
        -- A scheduled event holds back only the events that are not scheduled for later themselves. A key may have
        -- thousands of reminders, so only its first and its last few events are read.
        else (
            select true
            from (
                (select state from outboxd_unfinished where key between head.key and head.key order by key, id offset 1 limit 4)
                union all
                (
                    select state from outboxd_unfinished where key between head.key and head.key and id > head.id
                    order by key desc, id desc limit 4
                )
            ) as behind
            where state <> 'scheduled'
            limit 1
        )
    end
)
select
    totals.more,
    totals.blocked,
    head.id::bigint,
    {age head.since} as age,
    (
        select count(*)
        from (
            select from outboxd_unfinished where key between head.key and head.key and id > head.id
            order by key, id limit $depth_max
        ) as behind
    ) as depth
from (
    select
        -- `candidates` lists every key that may be blocked, up to $keys_max keys. If it has reached that limit, more
        -- keys may be blocked than were counted.
        (select count(*) >= $keys_max from outboxd_candidates) as more,
        (select count(*) from outboxd_blocked) as blocked
) as totals
left join (select * from outboxd_blocked order by status = 'WAITING', since, id limit $heads_max) as head on true
order by head.status = 'WAITING', head.since, head.id

-- name: refusals
-- Counts the oldest DEAD and FAILED events by status, type and last error. Like `retry`, the statement leaves out the
-- events that an operator has made due.
-- Index: the partial index on the ids of FAILED and DEAD rows. Locks: none.
-- $rows_max int8
select
    status = 'DEAD' as is_dead,
    convert_to(event_type, {wire}) as event_type,
    convert_to(last_error, {wire}) as last_error,
    count(*) as events,
    count(*) filter (where is_past_deadline and not is_erased) as past_deadline,
    count(*) filter (where is_erased) as erased
from (
    select
        case when status = 'DEAD' then 'DEAD' else 'FAILED' end as status,
        left(event_type::text, 256) collate "C" as event_type,
        left(last_error::text, 1000) collate "C" as last_error,
        {is_overdue} as is_past_deadline,
        {is_dead_and_erased} as is_erased,
        id
    from {table}
    where status in ('FAILED', 'DEAD') and (status = 'DEAD' or not {just_retried})
    order by id
    limit $rows_max
) as refused
group by refused.status, refused.event_type, refused.last_error
order by min(id)

-- name: has_old
-- Returns whether one of the table's oldest rows could be purged with the given age. DEAD rows do not count.
-- Index: primary key. Locks: none.
-- $rows_max int8
select coalesce(bool_or(is_old), false) as has_old
from (
    select status::text in ('PUBLISHED', 'EXPIRED', 'SKIPPED') and {finished_before} as is_old
    from {table}
    order by id
    limit $rows_max
) as oldest

-- name: old_snapshots
-- Lists the sessions, standbys, prepared transactions and replication slots whose old snapshot or transaction id keeps
-- vacuum from removing dead rows in this database. Query texts are not returned, because they may contain data.
-- The statement reads only system views. Without the privileges of pg_read_all_stats, the sessions of other users show
-- no times.
-- $seconds float8: the minimum age to report, in seconds
-- $transactions int8: the minimum age in transactions, which applies if the age in seconds is unknown
-- A snapshot is as old as the oldest transaction that was open when it was taken. So one long transaction, even in
-- another database, makes the snapshots of all later queries old. The long transaction should be reported, and not
-- those queries. But if the role may not see a session's times and state, such a query looks the same as an idle
-- REPEATABLE READ transaction, which should be reported. So both are returned, with two flags:
--   is_certain   false if only the age of the session's snapshot is known
--   is_own       false if another open transaction accounts for that age
with here as (
    select pid, backend_xmin
    from pg_stat_activity
    where pid <> pg_backend_pid() and (datname = current_database() or datid is null)
), writing as (
    select backend_xid as xid from pg_stat_activity where backend_xid is not null
    union all
    select transaction from pg_prepared_xacts
), held as (
    select
        case when is_standby then 'standby' else 'session' end as kind,
        pid::text as name,
        application_name as application,
        -- An idle session reads its notifications in short transactions, which the server dates from its last statement.
        case when state <> 'idle' then extract(epoch from clock_timestamp() - xact_start)::float8 end as seconds,
        greatest(age(backend_xid), age(backend_xmin))::bigint as transactions,
        case
            when backend_xmin in (select xid from writing) then coalesce(age(backend_xid), 0)
            else greatest(age(backend_xid), age(backend_xmin))
        end as own_transactions,
        state,
        backend_type is null and not is_standby and coalesce(age(backend_xid) < $transactions, true) as is_uncertain
    -- A standby with hot_standby_feedback and no slot reports its oldest snapshot to the session that sends it the WAL.
    from pg_stat_activity, lateral (select datid is null and pid in (select pid from pg_stat_replication)) as wal (is_standby)
    where coalesce(backend_xid, backend_xmin) is not null
        and (pid in (select pid from here) or backend_xid in (select backend_xmin from here))
        -- Vacuum's own snapshot does not hold vacuum back.
        and backend_type is distinct from 'autovacuum worker'
        and pid not in (select pid from pg_stat_progress_vacuum)
    union all
    select
        'prepared transaction',
        left(gid, 200),
        null,
        extract(epoch from clock_timestamp() - prepared)::float8,
        age(transaction)::bigint,
        age(transaction),
        null,
        false
    from pg_prepared_xacts
    where database = current_database() or transaction in (select backend_xmin from here)
    union all
    select 'replication slot', slot_name::text, null, null, age(xmin)::bigint,
        case when xmin in (select xid from writing) then 0 else age(xmin) end, null, false
    from pg_replication_slots
    where xmin is not null
)
select
    kind, name, nullif(application, '') as application, seconds, transactions, state,
    not is_uncertain as is_certain,
    seconds is not null or own_transactions >= $transactions as is_own
from held
where seconds >= $seconds
    or (seconds is null and case when is_uncertain then transactions else own_transactions end >= $transactions)
order by own_transactions desc, seconds desc nulls last
limit 20
