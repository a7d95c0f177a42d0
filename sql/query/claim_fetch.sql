-- Fetches locked rows.
-- Parameters: those of `due` and `size`; $7 the ids.
-- Index: the one of unfinished rows. Locks: none beyond those the claim holds.
--
-- The settle's time limit is set here, where it costs no round trip. A trigger that hangs on one row must leave time to
-- write the others.
select {fetched}
from {table} as outbox, (select true as fits) as always
where outbox.id = any($7) and status in ('WAITING', 'FAILED')
    and (select set_config('statement_timeout', '5s', true)) is not null
