-- What the unfinished events wait for, how long the oldest due one has been due, and how old the oldest refused one is.
-- Parameters: those of `due`; $5 whether to look at keys.
-- Index: the one of unfinished rows, and the one of keys. Locks: none, so what a relay is sending counts as due.
with events as not materialized (
    select
        id,
        status,
        (ordering_key collate "C") as key,
        case when status = 'DEAD' then 'dead' else {state} end as state,
        greatest(
            available_at,
            case
                when status = 'FAILED' then last_retried_at
                when created_at <= statement_timestamp() then created_at + make_interval(secs => $1)
            end
        ) as due_at,
        case when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then created_at end as refused_at
    from {table}
),
judged as (
    select state, due_at, refused_at, false as held
    from events
    where status in ('WAITING', 'FAILED') and (key is null or not $5)
    union all
    select
        state, due_at, refused_at,
        bool_or(state in ('dead', 'backing_off', 'scheduled', 'young', 'tried'))
            over (partition by key order by id rows unbounded preceding)
    from events
    where status in ({holding}) and key is not null and $5
),
counted as (
    select
        state,
        held,
        count(*) as events,
        min(due_at) filter (where isfinite(due_at)) as due_at,
        min(refused_at) filter (where isfinite(refused_at)) as refused_at
    from judged
    group by state, held
)
select
    state,
    held,
    events,
    greatest({age due_at}, 0) as due_for,
    case when refused_at is not null then greatest({age refused_at}, 0) end as refused_age
from counted
