-- The rows of these events, each with the place of its event among those asked for, from 1 on.
-- Parameters: $1 event ids and $2 rows, as long as each other; each place holds one of the two.
-- Index: the unique one on event_id, and the primary key. Locks: none.
--
-- The event ids are varchars: a text would not find the index of a char(n) column.
select wanted.place, outbox.id::bigint
from unnest($1) with ordinality as wanted (event_id, place)
join {table} as outbox on outbox.event_id = wanted.event_id
union all
select wanted.place, outbox.id::bigint
from unnest($2) with ordinality as wanted (id, place)
join {table} as outbox on outbox.id = wanted.id
order by id
