-- Follows limits_begin.sql on PostgreSQL 17 and later. A role's or the server's transaction_timeout would end the
-- session before our own limits apply. Only 0 stops a timer that is already running.
set local transaction_timeout = 0
