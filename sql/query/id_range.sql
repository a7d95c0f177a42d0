-- The lowest and the highest row id; null in an empty table.
-- No parameters. Index: primary key. Locks: none.
select min(id)::bigint as first, max(id)::bigint as last from {table}
