-- Among the newest unfinished rows: the lowest id that several have, and null if some have none. With how many.
-- No parameters. Index: the partial ones on id. Locks: none.
select distinct on (id is null) id::bigint, count(*)
from (
    (select id from {table} where status in ('WAITING', 'FAILED') order by id desc limit 100000)
    union all
    (select id from {table} where status = 'DEAD' order by id desc limit 100000)
) as unfinished
group by id
having id is null or count(*) > 1
order by id is null, 1
