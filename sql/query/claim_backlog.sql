-- `claim_walk` with the columns that `claim_along` needs. The two cost more to plan, so a walk's first claim, which often
-- finds nothing, does not use them.
-- Parameters, index and locks: as `claim_walk`.
select
    id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
    ordering_key, headers, exchange, routing_key, available_at, last_error,
    {size} as bytes
from {table}
where status in ('WAITING', 'FAILED')
    and id >= $8
    and id <> all ($10)
    and (ordering_key is null or (ordering_key collate "C") <> all ($9))
    and {due}
order by id
limit $7
for no key update skip locked
