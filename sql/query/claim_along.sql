-- Fetches rows in the statement that locks them, `claim_backlog` or `claim_events`: a round trip and an index scan fewer
-- than with `claim_fetch`. A row over its share of batch_bytes comes without payload and headers, so the answer is bounded.
-- Parameters, index and locks: those of that statement. Sets the settle's time limit, as `claim_fetch` does.
select {fetched}, fits, bytes, ordering_key::text
from (
{lock}
) as outbox, lateral (select bytes <= {share} as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null
