-- What the operator wants to know of the server.
-- A read-only default does not count: the relay opens its transactions READ WRITE.
-- No parameters; no locks.
select
    current_setting('server_version'),
    pg_is_in_recovery()
