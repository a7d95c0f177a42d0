-- A row's event id, as bytes.
-- Parameters: $1 the row's id. Index: primary key. Locks: none.
select convert_to(left(coalesce(event_id::text, ''), 256), {wire}) from {table} where id = $1
