-- The sizes and keys of rows that `claim_blind` has locked.
-- Parameters: those of `due` and `size`; $7 the ids. Index: primary key. Locks: none.
select id::bigint, {size}, ordering_key::text
from {table}
where id = any($7)
