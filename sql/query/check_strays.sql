-- Among the newest rows: those without a known status, and unfinished ones dated over a minute ahead. For each, a count and the
-- lowest id.
-- No parameters. Index: primary key, and the partial one of unfinished rows. Locks: none.
select *
from (
    select count(*), min(id)::bigint
    from (select id, status from {table} order by id desc limit 100000) as newest
    where {status} is null
) as without_status
cross join (
    select count(*), min(id)::bigint
    from (select id, created_at from {table} where status in ('WAITING', 'FAILED') order by id desc limit 100000) as newest
    where created_at > statement_timestamp() + interval '1 minute'
) as future
