-- The first row whose key is too long for our indexes. A B-tree entry takes a third of a page, after compression.
-- No parameters. Reads the whole table, as the index build would. Locks: none.
select min(id)::bigint
from only {table}
where status in ('WAITING', 'FAILED', 'DEAD')
    -- Less the headers and the id: 2684 bytes with the usual pages.
    and pg_column_size(ordering_key) > (select current_setting('block_size')::integer / 3 - 46)
