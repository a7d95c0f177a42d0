-- `claim_fetch` for rows whose last_error may be all that cannot be read.
-- Parameters: those of `claim_fetch`; $8 the text that stands in for it. Index and locks: as `claim_fetch`.
select {fetched}
from (
    select
        id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
        ordering_key, headers, exchange, routing_key, available_at, $8 as last_error, true as fits
    from {table}
    where id = any($7) and status in ('WAITING', 'FAILED')
) as outbox
