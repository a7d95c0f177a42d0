-- Fetches those of these rows that are still PUBLISHED.
-- Parameters: those of `fetched`; $7 the row ids. Index: primary key. Locks: none.
select {fetched}
from {table} as outbox, (select true as fits) as always
where outbox.id = any($7) and status::text = 'PUBLISHED'
order by outbox.id
