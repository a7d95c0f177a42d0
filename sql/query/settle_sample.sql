-- Locks a few unfinished rows from both ends of the backlog, to try an update on them that is then rolled back.
-- Parameters: $1 the rows of the claim.
-- Index: the one of unfinished rows. Locks: as `claim_walk`, until the rollback.
select id::bigint
from (
    select id from {table} where status in ('WAITING', 'FAILED') order by id desc limit 8 for no key update skip locked
) as newest
union all
select unnest($1[:24])
