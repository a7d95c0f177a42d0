-- The sizes and keys of rows that `claim_blind` has locked.
-- Parameters: those of `due` and `size`; $7 the ids. Index: the one of unfinished rows. Locks: none.
select id::bigint, {size}, ordering_key::text
from {table}
where id = any($7) and status in ('WAITING', 'FAILED')
