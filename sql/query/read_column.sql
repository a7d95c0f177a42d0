-- Reads one value in full, and fails if it is damaged or cannot be had as UTF-8.
-- Parameters: $1 the row id. Index: primary key. Locks: none.
select octet_length(convert_to({column}::text, 'UTF8'))
from {table}
where id = $1
