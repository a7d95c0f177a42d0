-- The statements of an idle poll, which asks whether a claim could find an event.
--
-- They are sent as one message, without BEGIN. The server runs such a message as one transaction, and ends it even after
-- an error. So SET LOCAL leaves nothing on a pooler's session, and the session is never idle in a transaction.

-- name: settings
-- Sets the isolation level in every poll, because a pooler may hand over a session that the application has made
-- SERIALIZABLE. The read would then take predicate locks, which can fail the application's transactions.
-- The timeout also limits the wait for a lock. It can be short, because after a timeout the poll goes on with a claim.
-- Disabling sorts keeps each question on its indexes (see indexes.sql), because any other scan would need a sort.
set transaction isolation level read committed;
set local statement_timeout = '2s';
set local enable_sort = off

-- name: guards
-- Runs after `settings` in the first idle poll of a session, and in every one of an unusual outbox (`IdlePolls::new`).
set local jit = off;
set local time zone {time_zone}

-- name: has_unfinished
-- Returns a row if any event is unfinished, whether or not it is due.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select true as found from {table} where status in ('WAITING', 'FAILED') order by id limit 1

-- name: could_be_due_among_few
-- Returns a row if an event could be due, in a table whose last claim has found only a few scheduled events.
-- The question only rules events out, and the part `state` decides which are due. It reads the same index as that claim,
-- so it steps over no more dead rows beside an old snapshot. It begins at the newest row, where a new event is.
-- {counts_attempted} is true with max_age, by which an attempted event may expire before its back-off ends.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
select true as found
from {table}
where status in ('WAITING', 'FAILED')
    and (available_at is null or {could_have_come} or {is_overdue} or {counts_attempted} and {tried} = 1)
order by id desc
limit 1

-- name: could_be_due_among_many
-- Takes the place of `could_be_due_among_few` if the last claim has skipped the scheduled events by their due time.
-- Index: as in `first_that_could_be_due`. Locks: none.
{first_that_could_be_due}
