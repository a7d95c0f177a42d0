-- Locks rows as `claim_walk`, `claim_keys` or `claim_events` does, without reading their sizes and keys: the planner drops
-- the columns of a subquery that nothing uses.
-- Parameters, index and locks: those of that statement.
select id::bigint from (
{lock}
) as locked
