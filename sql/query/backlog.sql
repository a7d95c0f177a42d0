-- The unfinished events, counted by their state and by whether an earlier event of their key holds them back.
-- Parameters: those of `due`; $5 whether to look at keys.
-- Index: the one of unfinished rows, and the one of keys. Locks: none, so what a relay is sending counts as due.
with blockers as materialized (
    select (ordering_key collate "C") as key, min(id) as blocker
    from {table}
    where $5 and ordering_key is not null and status in ({holding}) and (status = 'DEAD' or not {due})
    group by 1
),
counted as (
    select
        {state} as state,
        coalesce(id > blockers.blocker, false) as held,
        count(*) as events,
        min(nullif(
            greatest(
                available_at,
                case
                    when status = 'FAILED' then last_retried_at
                    when created_at <= statement_timestamp() then created_at + make_interval(secs => $1)
                end
            ),
            '-infinity'
        )) as due_at,
        min(created_at) filter (
            where status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) and isfinite(created_at)
        ) as refused_at
    from {table}
    left join blockers on $5 and blockers.key = (ordering_key collate "C")
    where status in ('WAITING', 'FAILED')
    group by 1, 2
)
select
    state,
    held,
    events,
    greatest({age due_at}, 0) as due_for,
    case when refused_at is not null then greatest({age refused_at}, 0) end as refused_age
from counted
