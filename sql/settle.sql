-- Settle: write what became of a claim's events. Arrays have one entry for each event.

-- name: published
-- Marks confirmed events as published.
-- Index: primary key. Locks: the rows, held by the claim already.
-- The status is asked for again, although the claim holds the rows: whatever was decided elsewhere stands.
-- Returns whether each row is so now. A trigger may let it be written as something else.
-- $ids int8[]
update {table} as outbox
set status = 'PUBLISHED',
    published_at = clock_timestamp(),
    last_retried_at = clock_timestamp(),
    last_error = null
where id = any($ids)
    and status in ('WAITING', 'FAILED')
    and not {has_duplicate_id}
returning coalesce(status = 'PUBLISHED', false)

-- name: deleted
-- Deletes confirmed events. With a retention of 0s it takes the place of `published`.
-- Index: primary key. Locks: the rows, held by the claim already; it waits for a transaction that adds a reference to one.
-- $ids int8[]
delete from {table} as outbox
where id = any($ids)
    and status in ('WAITING', 'FAILED')
    and not {has_duplicate_id}
returning true

-- part: entry
-- Where the arrays have the entry for a row of `outbox`. A join with them would depend on the statistics: if these say that
-- nothing is unfinished, the planner compares every unfinished row with every entry.
-- $ids int8[]
array_position($ids, outbox.id::bigint)

-- name: failed
-- Marks refused events as failed, each due again after a moment between half its back-off and all of it.
-- Returns whether each row is so now, as `published`; one whose back-off something has kept would be sent again at
-- once. A column may hold whole seconds only.
-- Index: primary key. Locks: the rows, held by the claim already.
-- $ids int8[]
-- $fail_counts int4[]
-- $backoffs float8[]: in seconds
-- $reasons text[]
update {table} as outbox
set status = 'FAILED',
    fail_count = $fail_counts[{entry}],
    available_at = clock_timestamp() + make_interval(secs => $backoffs[{entry}] * (0.5 + random() / 2)),
    last_retried_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where outbox.id = any($ids)
    and outbox.status in ('WAITING', 'FAILED')
returning coalesce(
    outbox.status = 'FAILED'
        and outbox.fail_count = $fail_counts[{entry}]
        and outbox.available_at >= now() - interval '1 second',
    false
)

-- name: dead
-- Marks events as dead: refused for the last time, or unsendable. They wait for an operator.
-- Returns whether each row is so now, as `published`.
-- Index: primary key. Locks: the rows, held by the claim already.
-- $ids int8[]
-- $fail_counts int4[]
-- $reasons text[]
update {table} as outbox
set status = 'DEAD',
    fail_count = $fail_counts[{entry}],
    last_retried_at = case
        when outbox.fail_count is distinct from $fail_counts[{entry}] then clock_timestamp()
        else outbox.last_retried_at
    end,
    last_error = $reasons[{entry}]
where outbox.id = any($ids)
    and outbox.status in ('WAITING', 'FAILED')
returning coalesce(outbox.status = 'DEAD', false)

-- name: expired
-- Marks events as expired: their time passed before they were sent. The time of it goes into available_at, from which
-- retention counts: an event that expired long before anyone saw it must not be purged unseen.
-- Returns whether each row is so now, as `published`.
-- Index: primary key. Locks: the rows, held by the claim already.
-- $ids int8[]
-- $reasons text[]
update {table} as outbox
set status = 'EXPIRED',
    available_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where outbox.id = any($ids)
    and outbox.status in ('WAITING', 'FAILED')
    and not {has_duplicate_id}
returning coalesce(outbox.status = 'EXPIRED', false)

-- name: unconfirmed
-- Notes on events that they were sent without learning whether they arrived. Status and count stay.
-- Returns whether each row says so now: how often, which stands before the first colon. A trigger may cut the rest.
-- Index: primary key. Locks: the rows, held by the claim already.
-- $ids int8[]
-- $backoffs float8[]: in seconds. Null is due at once
-- $reasons text[]
update {table} as outbox
set available_at = coalesce(
        clock_timestamp() + make_interval(secs => $backoffs[{entry}] * (0.5 + random() / 2)),
        outbox.available_at
    ),
    last_retried_at = clock_timestamp(),
    last_error = $reasons[{entry}]
where outbox.id = any($ids)
    and outbox.status in ('WAITING', 'FAILED')
returning coalesce(split_part(outbox.last_error collate "C", ':', 1) = split_part($reasons[{entry}], ':', 1), false)

-- part: has_duplicate_id
-- Whether a row of `outbox` shares its id with another one that is still to be sent. A twin may have been committed since
-- the claim. The planner drops this for a table whose ids are unique.
(
    {loose_ids} and exists (
        select from {table} as other where other.id = outbox.id and other.status in ('WAITING', 'FAILED') offset 1
    )
)

-- name: encoding
-- Whether the database can store any character.
select getdatabaseencoding() in ('UTF8', 'SQL_ASCII')

-- name: probe
-- Tries `published` or `deleted` on a locked row, with the constraints that would wait for the commit, and rolls back.
-- Returns the row as `kept` if a trigger or a policy has silently left it unfinished.
-- Index: primary key. Locks: none that stay. Each try costs a multixact, so it is not for every claim.
savepoint part;
set local statement_timeout = '1s';
{statement};
set constraints all immediate;
select id as kept from {table} where id = any({ids}) and status in ('WAITING', 'FAILED');
rollback to savepoint part;
release savepoint part

-- name: sample
-- Locks a few unfinished rows for `probe`: from both ends of the backlog, and from the claim. The latter differ each time,
-- so that the same refused rows cannot keep the others waiting.
-- Index: the one of unfinished rows. Locks: as `claim::walk`, until the rollback.
-- $ids int8[]: the rows of the claim
with oldest as (
    select id from {table} where status in ('WAITING', 'FAILED') order by id limit 8 for no key update skip locked
), newest as (
    select id from {table} where status in ('WAITING', 'FAILED') order by id desc limit 8 for no key update skip locked
), claimed as (
    select id from unnest($ids) as id order by random() limit 24
)
select id::bigint
from (table oldest union all table newest union all table claimed) as sample
where id is not null

-- name: lock
-- Locks a claim's rows again, after the table refused one of them and the claim was rolled back. Leaves out rows that were
-- claimed, tried, retried or replaced since. `retry` clears the time of the last attempt.
-- Index: primary key. Locks: as `claim::walk`.
-- $ids int8[]
-- $identities int8[]
-- $age float8: how long ago they were claimed, in seconds
select outbox.id::bigint
from {table} as outbox
where outbox.id = any($ids)
    -- 0 stands for an identity that cannot be read.
    and case $identities[{entry}] when 0 then true else {identity} = $identities[{entry}] end
    and status in ('WAITING', 'FAILED')
    -- An attempt that is dated ahead was made before the clock was set back. A column may hold whole seconds only.
    and not coalesce(
        last_retried_at between statement_timestamp() - make_interval(secs => $age) and clock_timestamp() + interval '1 second',
        false
    )
    and not coalesce(
        status = 'FAILED'
            and last_retried_at is null
            -- What is over its deadline is claimed whenever it is due, and was not made due again.
            and not coalesce(expired_at <= statement_timestamp(), false)
            and available_at > statement_timestamp() - make_interval(secs => $age),
        false
    )
for no key update of outbox skip locked

-- name: per_row
-- Prepares a transaction for writing rows apart. Constraints speak up in the statement that breaks them, also those that
-- would wait for the commit, which can only be refused as a whole. And what a row waits for, in a trigger of its own,
-- holds the others up for a moment only; `part` limits each part.
set constraints all immediate;
set local lock_timeout = '200ms'

-- name: part
-- Begins to write a part of the rows apart, within a limit that goes with their number.
-- The limit is filled in, which SET LOCAL cannot take as a parameter.
set local statement_timeout = {milliseconds};
savepoint part

-- name: limits
-- Gives the transaction the limits of a settle back, as `claim::fetch` and `claim::begin` have them.
set local statement_timeout = '5s';
set local lock_timeout = '2s'

-- name: kept
-- Which of these events are unfinished and not as this transaction wrote them: a trigger has silently undone the change.
-- The tests are those that the settle statements return.
-- Index: primary key. Locks: none.
-- $ids int8[]
-- $fail_counts int4[]: if the event is to be FAILED
-- $reasons text[]: if it is unconfirmed. An event with neither is to be finished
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

-- part: confirmed
-- The rows that a late confirm is still good for: unfinished, holding the same event, and not retried by an operator since.
-- A retry shows in last_error until the next attempt, and makes the row FAILED.
-- Index: primary key. A column may hold whole seconds only.
-- $ids int8[]
-- $retried text[]: last_error at the claim, if it showed a retry
-- $ages float8[]: how long ago the event was last known to be ours, in seconds
-- $identities int8[]: 0 where unknown
-- $marks text[]: for all events, the LIKE patterns that show a retry
from {table} as outbox
where outbox.id = any($ids)
    and $identities[{entry}] in (0, {identity})
    and outbox.status in ('WAITING', 'FAILED')
    and case
        -- See `claim/unreadable.rs`. Reading it here would fail all late confirms.
        when $retried[{entry}] like '%: last_error cannot be read' then true
        else not coalesce(outbox.last_error collate "C" like any ($marks), false)
            or left(outbox.last_error, 1000) = $retried[{entry}]
    end
    and (
        outbox.status = 'WAITING'
        or outbox.last_retried_at is null
        or outbox.last_retried_at <= statement_timestamp() - make_interval(secs => $ages[{entry}]) + interval '1 second'
    )

-- name: late_lock
-- Locks the rows of confirms that outlived their claim or were refused by the table, to mark them as published.
-- Index: primary key. Locks: the rows; one that another relay holds is skipped, it is sending the event again.
-- Only confirms are written without a claim: they are facts. A refusal would count twice.
select outbox.id::bigint
{confirmed}
for no key update of outbox skip locked

-- name: late_open
-- Which of these confirms still have to be written.
-- Index: primary key. Locks: none.
select outbox.id::bigint
{confirmed}

-- name: late_identities
-- Which unfinished events these rows hold now.
-- Index: primary key. Locks: none.
-- $ids int8[]
select id::bigint, {identity} as identity
from {table} as outbox
where id = any($ids)
    and status in ('WAITING', 'FAILED')
