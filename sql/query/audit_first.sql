-- Which of these events was published first.
-- Parameters: $1 event ids, as varchars. Index: the one on event_id. Locks: none.
select id::bigint, {published} as published
from {table}
where event_id = any($1) and status::text = 'PUBLISHED' and {published} is not null
order by 2, 1
limit 1
