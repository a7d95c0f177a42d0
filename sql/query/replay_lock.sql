-- Lets one replay at a time send from an outbox to a queue.
-- Parameters: $1 the outbox's quoted name; $2 virtual host; $3 queue; $4 claim_max_idle in milliseconds.
-- Locks: an advisory one, waited for until lock_timeout. It belongs to the transaction, so it works through a pooler.
select
    set_config('idle_in_transaction_session_timeout', $4, true),
    pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'outboxd replay', to_regclass($1)::oid, $2, $3), 0))
