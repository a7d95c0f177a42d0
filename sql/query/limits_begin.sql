-- Opens a transaction for anything but a claim, with time limits. A statement that waits for another session's lock
-- fails soon, so that the relay can go on and settle its own claims.
-- SET LOCAL, because a transaction pooler drops or refuses settings of the session.
-- The time zone matters only for columns of type timestamp without time zone.
begin isolation level read committed;
set local statement_timeout = '15s';
set local lock_timeout = '2s';
set local idle_in_transaction_session_timeout = '15s';
set local tcp_user_timeout = '10s';
set local time zone {time_zone}
