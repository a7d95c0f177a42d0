-- The server's version, the session's role, and whether the server is a standby.
-- No parameters; no locks.
select
    current_setting('server_version'),
    current_setting('server_version_num')::integer,
    current_user::text,
    pg_is_in_recovery()
