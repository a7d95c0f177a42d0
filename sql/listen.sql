-- These statements run LISTEN and NOTIFY on the table's notification channel.

-- name: channel
-- Returns the name of the table's notification channel, and whether the trigger that notifies it is enabled.
-- The channel is null when there is no such table. Reads the catalog only.
-- $table text: the table's quoted name
-- $function text: the quoted name of the trigger's function, with ()
select 'outboxd_' || to_regclass($table)::oid as channel, exists (
    select
    from pg_trigger
    where tgrelid = to_regclass($table) and tgfoid = to_regprocedure($function) and tgenabled in ('O', 'A')
) as has_trigger

-- name: begin
-- Subscribes the session to the table's notifications, until `end` runs or the session ends. {channel} is the quoted
-- name of the channel.
-- Locks: none that keep others waiting.
listen {channel}

-- name: end
-- Unsubscribes the session from all notifications.
-- Locks: none.
unlisten *

-- name: notify
-- Sends a message to every session that listens on the table's channel.
-- Locks: the commit takes the one lock that every NOTIFY on the server needs, in any database.
-- $table text: the table's quoted name
-- $message text
select pg_notify('outboxd_' || to_regclass($table)::oid, $message)
