-- With these statements `RelayHandle::flush` learns what has become of the events that were committed before its call.

-- name: last_id
-- Returns the highest id of an unfinished event, or null.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select max(id)::bigint as last_id
from (select id from {table} where status in ('WAITING', 'FAILED') and id is not null order by id desc limit 1) as last

-- name: unpublished
-- Counts the events up to $last_id that are not published, by their cause. An event with an ordering key has the cause
-- of its key's head. Scheduled events and the events behind them are left out, and so are old DEAD events.
-- Index: the partial indexes on the ids of unfinished rows and of FAILED and DEAD rows. All those rows are read.
-- Locks: none.
-- $last_id int8
-- $dead_within float8: in seconds; a DEAD event is old if it was neither written nor given up within this time
with outboxd_listed as (
    (
        select id, {real_key}::text as key, {state} as state, true as is_recent
        from {table}
        where status in ('WAITING', 'FAILED') and (id <= $last_id or {loose_ids} and id is null)
        order by id
    )
    union all (
        select
            id,
            case when status in ({holding}) then {real_key}::text end,
            'dead',
            greatest(created_at, last_retried_at)
                >= statement_timestamp() - make_interval(secs => $dead_within + {last_retried_at_rounding})
        from {table}
        where status = 'DEAD'
        order by id
    )
)
select
    case
        when head_state in ('dead', 'young') then head_state
        when head_state in ('backing_off', 'tried') then 'failed'
        else 'due'
    end as cause,
    count(*) as events,
    max(head)::bigint as example
from (
    select state, is_recent, first_value(state) over same_key as head_state, first_value(id) over same_key as head
    from outboxd_listed
    -- A scheduled event without a key decides nothing, and sorting many of them would take most of the time.
    where key is not null or state <> 'scheduled'
    window same_key as (partition by key, case when key is null then id end order by id)
) as judged
where is_recent and 'scheduled' not in (state, head_state)
group by 1
order by 1
