-- Asked once for each new session: is the server a standby, are transactions read-only by default, and does the server
-- know transaction_timeout (PostgreSQL 17 and later)?
-- No parameters; no locks.
select
    pg_is_in_recovery(),
    current_setting('transaction_read_only')::boolean,
    current_setting('transaction_timeout', true) is not null
