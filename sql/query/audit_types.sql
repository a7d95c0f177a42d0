-- The types of these events.
-- Parameters: $1 event ids, as varchars: a text would not find the index of a char(n) column.
-- Index: the one on event_id. Locks: none.
select distinct convert_to(left(event_type::text, 256), {wire}) as event_type
from {table}
where event_id = any($1) and event_type is not null
