-- Which unfinished events these rows hold now.
-- Parameters: $1 the ids. Index: primary key. Locks: none.
select id::bigint, {identity}
from {table} as outbox
where id = any($1)
    and status in ('WAITING', 'FAILED')
