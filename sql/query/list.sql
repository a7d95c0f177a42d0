-- Some events as a list shows them, in the order asked for.
-- Parameters: $5 the row ids; $6 the columns that cannot be read. Index: primary key. Locks: none.
select {listed}
from unnest($5) with ordinality as wanted (id, place)
join {table} as outbox using (id)
where outbox.id = any($5)
order by wanted.place
