-- How many events have which status. A status that is none of ours may be unreadable, so a row that has it is named.
-- Scans the table. Locks: none.
select {status} as status, events, example
from (select status, count(*) as events, min(id)::bigint as example from {table} group by status) as counted
