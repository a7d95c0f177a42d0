-- `claim_walk` and `claim_fetch` in one statement, for a backlog: one round trip and one index scan fewer. It costs more to
-- plan, so a walk's first claim, which often finds nothing, does not use it.
-- Parameters: those of `claim_walk`; $11 a row's share of batch_bytes. A larger row comes without payload and headers, so
-- the answer stays within batch_bytes.
-- Index and locks: as `claim_walk`.
select {fetched}, fits, bytes, ordering_key::text
from (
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
) as outbox, lateral (select bytes <= $11 as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null
