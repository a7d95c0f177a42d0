-- How many bytes these rows bring into memory.
-- Parameters: those of `size`; $7 the row ids. Index: primary key. Locks: none.
select id::bigint, {size} as size
from {table} as outbox
where id = any($7)
order by outbox.id
