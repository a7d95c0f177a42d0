-- LISTEN and NOTIFY on the table's channel.

-- name: channel
-- The table's notification channel, and whether its trigger is enabled.
-- The channel is null when there is no such table. Reads the catalogue only.
-- $table text: its quoted name
-- $function text: the quoted name of the trigger's function, with ()
select 'outboxd_' || to_regclass($table)::oid as channel, exists (
    select
    from pg_trigger
    where tgrelid = to_regclass($table) and tgfoid = to_regprocedure($function) and tgenabled in ('O', 'A')
) as has_trigger

-- name: begin
-- Has the session told of what commits from now on.
-- {channel} is the quoted name of the channel. For the session; no locks that anyone waits for.
listen {channel}

-- name: end
-- Has the session told of nothing any more.
-- Locks: none.
unlisten *

-- name: notify
-- Tells whoever listens on the table's channel.
-- The commit takes the lock that all NOTIFYs of the server's databases share.
-- $table text: its quoted name
-- $message text
select pg_notify('outboxd_' || to_regclass($table)::oid, $message)
