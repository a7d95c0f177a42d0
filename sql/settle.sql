-- The statements of a settle, which write the outcomes of a claim's events. Array parameters have one element per
-- event.

-- name: published
-- Marks confirmed events as published. The status is checked again although the claim holds the rows, so that a
-- decision made elsewhere is never overwritten. Returns for each row whether it is PUBLISHED now, since a trigger may
-- have changed the write.
-- Index: primary key. Locks: the rows, which the claim already holds.
update {table} as outbox
set status = 'PUBLISHED',
    published_at = clock_timestamp(),
    last_retried_at = clock_timestamp(),
    last_error = null
where {changed_rows status in ('WAITING', 'FAILED')}
    and not {has_duplicate_id}
returning coalesce(status = 'PUBLISHED', false)

-- name: deleted
-- Deletes confirmed events. This statement replaces `published` when the retention is 0s.
-- Index: primary key. Locks: the rows, which the claim already holds. The delete waits for a transaction that is adding
-- a foreign key reference to one of the rows.
delete from {table} as outbox
where {changed_rows status in ('WAITING', 'FAILED')}
    and not {has_duplicate_id}
returning true

-- part: entry
-- Yields the position of a row of `outbox` in the parameter arrays. A join with the arrays would depend on the
-- statistics: if those say that no row is unfinished, the planner compares every unfinished row with every array
-- element. `array_position` would search the array for each row, which takes seconds in a batch of 10,000. The JSON
-- object is built once, and its keys are sorted.
-- $ids int8[]
(
    (select jsonb_object_agg(given.id, given.place) from unnest($ids) with ordinality as given (id, place))
        ->> outbox.id::bigint::text
)::integer

-- name: failed
-- Marks events as FAILED. Each event is due again after a random time between half of its back-off and all of it.
-- Returns for each row whether it ended up as intended. That test includes available_at, because a trigger may reset
-- that column, and the event would then be sent again at once. The test allows one second, because the column may store
-- whole seconds only.
-- Index: primary key. Locks: the rows, which the claim already holds.
-- $fail_counts int4[]
-- $backoffs float8[]: in seconds
-- $reasons text[]
update {table} as outbox
set status = 'FAILED',
    fail_count = $fail_counts[{entry}],
    available_at = clock_timestamp() + make_interval(secs => $backoffs[{entry}] * (0.5 + random() / 2)),
    last_retried_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where {changed_rows status in ('WAITING', 'FAILED')}
returning coalesce(
    outbox.status = 'FAILED'
        and outbox.fail_count = $fail_counts[{entry}]
        and outbox.available_at >= now() - interval '1 second',
    false
)

-- name: dead
-- Marks events as DEAD, because they have failed for the last time or cannot be sent. They then wait for an operator.
-- last_retried_at is set even if nothing was sent, because a flush and a purge read from it when the event became DEAD.
-- Returns for each row whether it ended up as intended.
-- Index: primary key. Locks: the rows, which the claim already holds.
-- $fail_counts int4[]
-- $reasons text[]
update {table} as outbox
set status = 'DEAD',
    fail_count = $fail_counts[{entry}],
    last_retried_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where {changed_rows status in ('WAITING', 'FAILED')}
returning coalesce(outbox.status = 'DEAD', false)

-- name: expired
-- Marks events as EXPIRED, because their deadline passed before they were sent. The current time goes into
-- available_at, from which the retention counts, so that an event that expired long ago is not purged before anyone has
-- seen it. Returns for each row whether it ended up as intended.
-- Index: primary key. Locks: the rows, which the claim already holds.
-- $reasons text[]
update {table} as outbox
set status = 'EXPIRED',
    available_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where {changed_rows status in ('WAITING', 'FAILED')}
    and not {has_duplicate_id}
returning coalesce(outbox.status = 'EXPIRED', false)

-- name: unconfirmed
-- Records in last_error that events were sent but neither confirmed nor rejected. Their status and fail_count do not
-- change. Returns for each row whether the new last_error was stored. That test compares only the text before the first
-- colon, because a trigger may truncate the rest. The compared text has the number of unconfirmed sends.
-- Index: primary key. Locks: the rows, which the claim already holds.
-- $backoffs float8[]: in seconds. Null leaves the due time unchanged
-- $reasons text[]
update {table} as outbox
set available_at = coalesce(
        clock_timestamp() + make_interval(secs => $backoffs[{entry}] * (0.5 + random() / 2)),
        outbox.available_at
    ),
    last_retried_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where {changed_rows status in ('WAITING', 'FAILED')}
returning coalesce(split_part(outbox.last_error collate "C", ':', 1) = split_part($reasons[{entry}], ':', 1), false)

-- part: has_duplicate_id
-- True if a row of `outbox` has the same id as another unfinished row, which may have been committed after the claim.
-- For a table whose ids are unique, the planner removes this condition.
-- Index: the partial index on the ids of unfinished rows.
(
    {loose_ids} and exists (
        select
        from {table} as other
        where other.id between outbox.id and outbox.id and other.status in ('WAITING', 'FAILED')
        order by other.id
        offset 1
    )
)

-- name: encoding
-- Returns whether the database's encoding can store every character.
select getdatabaseencoding() in ('UTF8', 'SQL_ASCII')

-- name: test_update
-- Tests whether events can be marked. It marks a locked row as PUBLISHED, or deletes it if
-- the retention is 0s. It then checks the deferred constraints, and rolls back.
-- Returns the row as `kept` if a trigger or a policy has silently left it unfinished.
-- Index: the partial index on the ids of unfinished rows. Locks: none remain afterwards.
-- $ids int8[]: the id of the row
--
-- Updating a locked row inside a savepoint uses up a multixact id, so the relay does not run this for every claim.
savepoint part;
set local statement_timeout = '1s';
{statement};
set constraints all immediate;
select id as kept from {table} where id = any($ids) and status in ('WAITING', 'FAILED') order by id;
rollback to savepoint part;
release savepoint part

-- name: sample
-- Picks and locks the rows on which the statement `test_update` tests whether the table accepts updates: the oldest and the
-- newest unfinished rows, and some rows of the claim. The claim's rows are chosen at random. Otherwise a few rows that
-- the table always rejects could fail every test, and the relay would send none of the other events.
-- Index: the partial index on the ids of unfinished rows. Locks: as in `claim::lock_wanted`, until the rollback.
-- $ids int8[]: the rows of the claim
with outboxd_oldest as (
    select id from {table} where status in ('WAITING', 'FAILED') order by id limit 8 for no key update skip locked
), outboxd_newest as (
    select id from {table} where status in ('WAITING', 'FAILED') order by id desc limit 8 for no key update skip locked
), outboxd_claimed as (
    select id from unnest($ids) as id order by random() limit 24
)
select id::bigint
from (table outboxd_oldest union all table outboxd_newest union all table outboxd_claimed) as sample
where id is not null

-- name: lock
-- Locks a claim's rows again, after the table rejected one of them and the claim was rolled back. Leaves out rows that
-- were claimed, attempted, retried or replaced in the meantime. `outboxd retry` sets last_retried_at to null, which is
-- how a retried row is recognised.
-- Index: the partial index on the ids of unfinished rows. Locks: as in `claim::lock_wanted`.
-- $ids int8[]
-- $identities int8[]
-- $age float8: how long ago the rows were claimed, in seconds
select outbox.id::bigint
from {table} as outbox
where outbox.id = any($ids)
    -- 0 stands for an identity that cannot be read.
    and case $identities[{entry}] when 0 then true else {identity} = $identities[{entry}] end
    and status in ('WAITING', 'FAILED')
    -- An attempt dated in the future was made before the clock was set back, so it does not count. The extra second
    -- allows for a column that stores whole seconds only.
    and not coalesce(
        last_retried_at between statement_timestamp() - make_interval(secs => $age) and clock_timestamp() + interval '1 second',
        false
    )
    and not coalesce(
        status = 'FAILED'
            and last_retried_at is null
            -- An available_at after the time of the claim normally shows that an operator has retried the row. It does
            -- not for an expired event, because such an event is claimed even before its available_at.
            and not coalesce({is_overdue}, false)
            and available_at > statement_timestamp() - make_interval(secs => $age),
        false
    )
order by outbox.id
for no key update of outbox skip locked

-- name: per_row
-- Prepares a transaction for the per-row fallback, which writes outcomes in ever smaller groups to find the rows that
-- the table rejects. Deferred constraints are checked in each statement, because a failure at the commit would not show
-- which row caused it. The lock timeout is short, so that one row whose trigger waits for a lock delays the other rows
-- only briefly.
set constraints all immediate;
set local lock_timeout = '200ms'

-- name: part
-- Opens a savepoint for writing the outcomes of one group of rows, so that a rejected write can be rolled back alone.
-- Also sets the statement timeout for that write. The timeout is filled into the text, because SET LOCAL takes no
-- parameters.
set local statement_timeout = {milliseconds};
savepoint part

-- name: limits
-- Sets the ordinary timeouts for writing a claim's outcomes. This runs after a search for rejected or damaged rows,
-- which may have left other timeouts in effect. The values are the same as in `claim::fetch` and `claim::begin`.
set local statement_timeout = '5s';
set local lock_timeout = '2s'

-- name: kept
-- Returns the given events that are unfinished and lack the values that this transaction wrote, which means that a
-- trigger has silently undone the write. The tests are the same as in the RETURNING clauses of the statements `failed`
-- and `unconfirmed`.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $ids int8[]
-- $fail_counts int4[]: the new count if the event should be FAILED, otherwise null
-- $reasons text[]: the new last_error if the event is unconfirmed. With no count and no reason, it should be finished
select outbox.id::bigint
from {table} as outbox
where outbox.id = any($ids)
    and outbox.status in ('WAITING', 'FAILED')
    and not coalesce(
        (
            outbox.status = 'FAILED'
            and outbox.fail_count = $fail_counts[{entry}]
            and outbox.available_at >= now() - interval '1 second'
        )
        or split_part(outbox.last_error collate "C", ':', 1) = split_part($reasons[{entry}], ':', 1),
        false
    )
order by outbox.id

-- part: confirmed
-- Selects the rows that may still be marked as PUBLISHED for a pending confirm, which is a confirm from the broker that
-- the relay could not write during its claim. Such a row is unfinished, holds the same event, and was not retried by an
-- operator since. A retry makes the row FAILED, and shows in last_error until the next attempt. The comparison of times
-- allows one second, because the column may store whole seconds only.
-- Index: the partial index on the ids of unfinished rows.
-- $ids int8[]
-- $retried text[]: the row's last_error when it was claimed, or null unless that text showed a retry
-- $ages float8[]: how long ago this relay last held the row, in seconds
-- $identities int8[]: the identity of each event, or 0 if it is unknown
-- $marks text[]: the LIKE patterns for a last_error that shows a retry. This array applies to all events
from {table} as outbox
where outbox.id = any($ids)
    and $identities[{entry}] in (0, {identity})
    and outbox.status in ('WAITING', 'FAILED')
    and (
        not coalesce(outbox.last_error collate "C" like any ($marks), false)
        or left(outbox.last_error, 1000) = $retried[{entry}]
    )
    and (
        outbox.status = 'WAITING'
        or outbox.last_retried_at is null
        or outbox.last_retried_at <= statement_timestamp() - make_interval(secs => $ages[{entry}]) + interval '1 second'
    )
order by outbox.id

-- name: late_lock
-- Locks rows that the broker has confirmed but whose claim has ended, so that they can be marked as PUBLISHED. No other
-- outcome is written after its claim has ended, because another relay may have handled the event since. Marking an
-- event as PUBLISHED twice is harmless, but a failure would be counted twice.
-- Index: as in `confirmed`. Locks: the rows. A row that another relay has locked is skipped, since that relay is sending
-- it again.
select outbox.id::bigint
{confirmed}
for no key update of outbox skip locked

-- name: late_open
-- Returns the given rows that the broker has confirmed and that still have to be marked as PUBLISHED.
-- Index: as in `confirmed`. Locks: none.
select outbox.id::bigint
{confirmed}

-- name: late_identities
-- Returns, for each given row that is still unfinished, the hash that identifies its event.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $ids int8[]
select id::bigint, {identity} as identity
from {table} as outbox
where id = any($ids)
    and status in ('WAITING', 'FAILED')
order by outbox.id
