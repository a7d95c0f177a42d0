-- Which of these ids belong to several unfinished rows. Asked only of a table whose ids can repeat.
-- Parameters: $1 the ids. Index: the partial ones on id, as the table may have no other. Locks: none.
select id::bigint
from (
    select id from {table} where id = any($1) and status in ('WAITING', 'FAILED')
    union all
    select id from {table} where id = any($1) and status = 'DEAD'
) as unfinished
group by id
having count(*) > 1
