-- The statements of an idle poll, which asks whether the table is still without unfinished events.
--
-- They are sent as one message, without BEGIN. The server runs such a message as one transaction, and ends it even after
-- an error. So SET LOCAL leaves nothing on a pooler's session, and the session is never idle in a transaction.

-- name: settings
-- Limits the wait, also for a lock, and keeps `first_id` on its index (see indexes.sql). Every other kind of scan would
-- need a sort. The timeout can be short, because it only makes the poll go on with a claim.
set local statement_timeout = '2s';
set local enable_sort = off

-- name: guards
-- Runs before `settings` in the few polls that need it (see claim/idle.rs).
-- READ WRITE fails on a standby. A SERIALIZABLE read would take predicate locks, which can fail the application's
-- transactions. If no index returns the order, the disabled sort has such a high cost that the server would compile it.
set transaction isolation level read committed read write;
set local jit = off

-- name: first_id
-- Returns a row if any event is unfinished, whether or not it is due.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select id from {table} where status in ('WAITING', 'FAILED') order by id limit 1
