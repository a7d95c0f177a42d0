-- These statements serve the operator's commands retry, skip and purge, and find the rows that they apply to.

-- name: page
-- Reads one page of the table for an operator's command. Returns the last id of the page, and the ids of the rows that
-- match the command's filter. Each match also has the command's {note}, which is null or names a `Note`.
-- Index: $index chooses the primary key, or the partial index on the ids of unfinished rows, on the ids of FAILED and DEAD
-- rows, or on key and id. Locks: none.
-- $ids int8[]: each of the first twelve parameters is a condition, and is ignored if it is null
-- $types text[]: LIKE patterns
-- $key varchar
-- $statuses text[]
-- $older_than float8: in seconds before $began
-- $newer_than float8
-- $published_since float8: in seconds since 1970
-- $error text: a text to find in last_error, or the name of a reason
-- $cause text: the name of a reason
-- $after int8: the page begins after this row id
-- $last_id int8: no row beyond this row id matches
-- $page_rows int8
-- $matches_max int8
-- $index text
-- $began float8: when the command began, in seconds since 1970
--
-- Texts are compared as bytes, because LIKE and strpos fail under a nondeterministic collation. The key is passed as
-- varchar, so that the index is used even if the column is char(n).
with outboxd_page as materialized (
    select
        id::bigint, event_type, ordering_key, status, created_at, last_retried_at, expired_at, fail_count, available_at,
        published_at, last_error, {page_is_erased} as is_erased, {page_headers} as headers
    from {table} as outbox
    where ($after is null or id {beyond} $after)
        and ($ids is null or id = any($ids))
        -- These two conditions only keep the server from looking each id up in every partition.
        and ($ids is null or $published_since is null or published_at is null or published_at >= to_timestamp($published_since))
        and ($ids is null or $statuses is null or status::text = any($statuses))
        and ($index <> 'unfinished' or status in ('WAITING', 'FAILED'))
        and ($index <> 'refused' or status in ('FAILED', 'DEAD'))
        and ($index <> 'keys' or (status in ('WAITING', 'FAILED', 'DEAD') and {of_key $key}))
    order by case when $index = 'keys' then ordering_key collate "C" end {direction}, outbox.id {direction}
    limit $page_rows
),
outboxd_matched as materialized (
    select id, ({note})::text as note
    from outboxd_page
    where ($last_id is null or id {up_to} $last_id)
        and ($types is null or (event_type::text collate "C") like any($types))
        and ($key is null or (ordering_key collate "C") = $key)
        and {has_status_and_period}
        and ($older_than is null or {aged_from} <= to_timestamp($began) - make_interval(secs => $older_than))
        and ($newer_than is null or case when status::text = 'EXPIRED' then {expiry_time} else created_at end
            >= to_timestamp($began) - make_interval(secs => $newer_than))
        and ($error is null or {has_error})
        and ($cause is null or {has_cause})
        and {applies}
    order by id {direction}
    limit $matches_max
)
select
    {last}(id) as last,
    count(*) as length,
    count(*) filter (where {has_status_and_period}) as listable,
    coalesce(bool_and({ends}), false) as ends,
    array(select id from outboxd_matched order by id {direction}) as matched,
    array(select note from outboxd_matched order by id {direction}) as notes
from outboxd_page

-- part: has_status_and_period
-- True if a row meets the conditions by which an index by time can narrow a search. `listable` counts such rows.
-- $statuses text[]
-- $published_since float8
-- $published_until float8
(
    ($statuses is null or status::text = any($statuses))
    and ($published_since is null or {published} >= to_timestamp($published_since))
    -- Times are printed in whole milliseconds, and a printed time must select its own event.
    and ($published_until is null or date_trunc('milliseconds', {published}) <= to_timestamp($published_until))
)

-- part: page_is_erased
-- A search for erased events replaces this part with `is_erased`. Other searches do not read the headers.
false

-- part: page_headers
-- A search for a header replaces this part with the column. Other searches need no privilege on it.
null::jsonb

-- part: has_header
-- True if the row has a header whose value reads as the given text, so that 7 and "7" both match 7.
-- $header_name text
-- $header_value text
((headers ->> $header_name) collate "C") = $header_value

-- part: erased_in_page
-- True if the row's payload is erased. The statement `page` has that column, which only a search for erased events fills.
is_erased

-- part: aged_from
-- Yields the time from which an event counts as old, or null if created_at is unset. As for max_age, an event that was
-- scheduled for later begins to age when it becomes due.
case
    when created_at < {first_real_time} or created_at is null then null
    when status = 'WAITING' and available_at > created_at and {keeps_schedule} then available_at::timestamptz
    else created_at::timestamptz
end

-- part: error_is_over
-- True if last_error is the note of a retry, so that the error which it quotes must not select the row.
-- $finds_retried bool: whether that error selects the row all the same
(not $finds_retried and status = 'FAILED' and {just_retried})

-- part: has_error
-- True if last_error matches an operator's search text. `last_error::matches` applies the same rule in Rust.
-- The note of a retry quotes the earlier error after a colon.
-- $error text
-- $error_reason text: the reason that $error names, or null
case
    when last_error is null then false
    when {error_is_over} then
        strpos(lower(split_part(last_error collate "C", ': ', 1)), lower($error collate "C")) > 0
    when $error_reason is null then strpos(lower(last_error collate "C"), lower($error collate "C")) > 0
    else strpos(last_error collate "C", $error) > 0 or strpos(last_error collate "C", $error_reason) > 0 or $error_reason = {marked_reason}
end

-- part: has_cause
-- True if the reason of last_error is $cause. As in `Reason::of`, an attempt without a confirm has one of two reasons,
-- even if its text quotes an alarm or another error.
-- $cause text: the name of a reason
-- $unconfirmed text: the mark of an attempt without a confirm
case
    when last_error is null or {error_is_over} then false
    when strpos(last_error collate "C", $unconfirmed) = 0 then $cause = {marked_reason}
    when {marked_reason} = 'connection' then $cause = 'connection'
    else $cause = 'no_confirm'
end

-- part: marked_reason
-- The name of the reason that last_error indicates. `last_error::reason` applies the same rule in Rust.
-- $marks text[]: phrases that each identify a reason. The first of them that occurs in last_error gives its reason
-- $mark_reasons text[]: the reason of each mark
coalesce(
    (
        select known.reason
        from unnest($marks, $mark_reasons) with ordinality as known (mark, reason, place)
        where strpos(last_error collate "C", known.mark) > 0
        order by known.place
        limit 1
    ),
    'other'
)

-- name: without_loops
-- Makes `named` join by a hash. If the statistics promise few rows, a nested loop would compare each name with all rows.
set local enable_nestloop = off

-- name: named
-- Finds the rows of the events that an operator has named by event id or by row id. Each result also has the event's
-- position in the arrays, counted from 1.
-- Index: the unique index on event_id, and the primary key. Locks: none.
-- $event_ids varchar[]
-- $ids int8[]: has the same length as $event_ids. At each position, only one of the two arrays has a value
--
-- The event ids are passed as varchar, because a comparison with text would not use the index of a char(n) column.
select wanted.place, outbox.id::bigint
from unnest($event_ids) with ordinality as wanted (event_id, place)
join (select id, event_id from {table} where event_id = any($event_ids) order by event_id) as outbox using (event_id)
union all
select wanted.place, outbox.id::bigint
from unnest($ids) with ordinality as wanted (id, place)
join (select id from {table} where id = any($ids) order by id) as outbox using (id)
order by id

-- part: ambiguous
-- True if the row shares its id with another row that the operator may have meant. That is so if the command applies to
-- the other row too, or if the operator named the other row by its event id. Such a row is not changed.
-- $ids int8[]
-- $statuses text[]: the statuses that the command applies to
-- $event_ids varchar[]: the event ids that the operator has named
(
    {loose_ids} and id in (
        select id
        from (select id, status, event_id from {table} where id = any($ids) order by id) as given
        group by id
        having count(*) filter (where status::text = any($statuses)) > 1
            or not bool_or(status::text = any($statuses)) filter (where event_id = any($event_ids))
    )
)

-- name: retry
-- Makes events due again. They become FAILED, because min_age and max_age apply only to WAITING events. A skipped event
-- whose time is still to come is WAITING again, as if it had never been skipped.
-- Index: primary key, or the partial index on the ids of unfinished rows or of FAILED and DEAD rows.
-- Locks: the rows. A row that a relay is sending is skipped.
-- The due times of a rate grow with the id, so that no event of a key is due before its predecessor.
-- The new last_error says whether the event may have been delivered before. That is assumed for every SKIPPED event,
-- because `skip` has overwritten the old last_error, which would have shown an earlier send.
-- $statuses text[]: a row is changed only if it still has one of these statuses
-- $reads_last_error bool: whether last_error can be read
-- $retried text: the beginning of the new last_error
-- $resent text: replaces $retried for an event that may have been delivered
-- $in_doubt text[]: an event may have been delivered if its last_error begins with one of these texts
-- $life float8: the new deadline in seconds after the due time, or null
-- $drops_deadline bool
with outboxd_free as materialized (
    select id
    from {table} as outbox
    where {changed_rows status::text = any($statuses)}
        and {retryable}
        and not {is_erased}
        and not ($reads_last_error and {stays_cancelled})
    for no key update skip locked
),
outboxd_spread as materialized (
    select array_agg(id) as row_ids, array_agg(due_at) as due_times
    from (select id, coalesce({spread_time}, clock_timestamp()) as due_at from outboxd_free) as rows
),
outboxd_changed as (
    update {table} as outbox
    -- The first branch gives the result the type of the column, which may be an enum.
    set status = case when false then outbox.status when {is_still_scheduled} then 'WAITING' else 'FAILED' end,
        fail_count = 0,
        available_at = {new_due_time},
        published_at = null,
        last_retried_at = null,
        expired_at = case
            when not $drops_deadline then coalesce({new_due_time} + make_interval(secs => $life), outbox.expired_at)
        end,
        last_error = (
            select {fitted whole}
            from concat(
                case
                    when outbox.status::text in ('PUBLISHED', 'SKIPPED') or not $reads_last_error then $resent
                    when (outbox.last_error::text collate "C") ^@ any($in_doubt) then $resent
                    else $retried
                end,
                '; was ' || outbox.status::text,
                ' at ' || {time outbox.published_at},
                case when $reads_last_error then ': ' || outbox.last_error end
            ) as whole
            -- With a last_error, a WAITING event would count as backing off.
            where not {is_still_scheduled}
        )
    from outboxd_spread
    where {is_free}
        and {changed_rows status::text = any($statuses)}
        and not {ambiguous}
    returning outbox.id
)
{changes}

-- part: changes
-- Ends the statement of a retry, skip or purge. Returns how many rows it has locked, and the ids of those that it has
-- changed.
select (select count(*) from outboxd_free) as free, array(select id::bigint from outboxd_changed) as changed

-- part: spread_time
-- Yields a row's due time at the rate of a retry, or null without a rate.
-- $first_due float8: when the first row becomes due, in seconds since 1970
-- $rate float8: how many events become due each second
to_timestamp($first_due) + make_interval(secs => (row_number() over (order by id) - 1) / $rate)

-- name: due_too_late
-- Counts the given rows that `retry` would make due only at their deadline or after it.
-- Index: primary key. Locks: none.
-- $ids int8[]
select count(*) filter (where expired_at between {first_real_time} and due_at) as events
from (select expired_at, {spread_time} as due_at from {table} where id = any($ids) order by id) as rows

-- part: new_due_time
-- Yields the due time that `retry` gives to a row of `outbox`. It is not joined, for the reason given at the part `entry`.
greatest(outboxd_spread.due_times[array_position(outboxd_spread.row_ids, outbox.id)], {kept_schedule})

-- part: kept_schedule
-- Yields the available_at of a skipped row of `outbox` that has never failed, and otherwise null. If that time is in the
-- future, it is the event's schedule.
case when outbox.status::text = 'SKIPPED' and coalesce(outbox.fail_count, 0) = 0 then outbox.available_at end

-- part: is_still_scheduled
-- True if a row of `outbox` was skipped before its time, which is still to come. The extra second allows for a column
-- that has rounded up the time of a skip. An application may have cancelled an event during the back-off of an
-- unconfirmed send, and that event must keep its mark.
-- $reads_last_error bool
-- $in_doubt text[]
case
    when ({kept_schedule} > statement_timestamp() + interval '1 second') is not true then false
    when $reads_last_error then ((outbox.last_error::text collate "C") ^@ any($in_doubt)) is not true
    else true
end

-- part: is_free
-- True if the statement has locked a row of `outbox`. IS TRUE keeps the planner from making a join of this.
-- `outboxd_free` must find its rows in the same way as the change does. If another session has just updated a row, a search by
-- ctid misses the new version. That row must then not count as locked, or the table would seem to have ignored the change.
(outbox.id in (select id from outboxd_free)) is true

-- part: retryable
-- True if `retry` applies to a row. Repeating a retry must change nothing, and in particular must not undo its rate.
-- $also_due bool: whether `retry` also applies to FAILED rows that are due already
-- $also_scheduled bool: whether `retry` also applies to rows that an earlier retry has scheduled
-- $drops_deadline bool
case
    when status <> 'FAILED' then true
    when available_at > statement_timestamp() then $also_scheduled or not {just_retried}
    when not $also_due then false
    -- An earlier retry has not done the job if the deadline has passed, or is to be removed.
    else not {just_retried} or coalesce({is_overdue}, false) or ($drops_deadline and expired_at is not null)
end

-- part: just_retried
-- True if `retry` has changed a FAILED row, and the row has not been attempted since.
-- $retried text: as in `retry`
-- $resent text
case
    when fail_count > 0 or last_retried_at is not null or last_error is null then false
    else starts_with(last_error collate "C", left($retried, {last_error_max}))
        or starts_with(last_error collate "C", left($resent, {last_error_max}))
end

-- part: stays_cancelled
-- True if the application has cancelled a row, and the operator has not named it. Never null.
-- $is_by_id bool
case
    when $is_by_id or last_error is null then false
    when status::text in ('SKIPPED', 'EXPIRED') then {is_cancelled}
    else false
end

-- part: retryable_or_scheduled
-- True if a retry changes a row, or reports why it does not.
({retryable} or available_at > statement_timestamp())

-- part: retry_note
-- Yields why a retry leaves a row that meets `retryable_or_scheduled`.
-- $keeps_deadline bool
case
    when {stays_cancelled} then 'cancelled'
    when is_erased then 'erased'
    when not {retryable} then 'scheduled'
    when $keeps_deadline and {is_overdue} then 'overdue'
end

-- part: skip_note
-- Marks a row for which the later events of its ordering key wait.
-- Unlike `has_key`, the test of the length does not read a long key, so an event with a damaged key can be skipped.
case when octet_length(ordering_key) > 0 and status in ({holding}) then 'ordered' end

-- part: has_skip_note
-- True for the rows that a skip leaves to its second pass.
{skip_note} is not null

-- part: skippable
-- True if a skip has anything to do for a row that has one of its statuses.
case when status::text = 'EXPIRED' then not {is_given_up} else true end

-- part: awaits_schedule
-- True if a row of `outbox` is scheduled for a time that is still to come. The end of a back-off is no schedule, and neither
-- is the due time that a retry's rate has given.
(outbox.status::text = 'WAITING' and outbox.available_at > statement_timestamp() and {keeps_schedule})

-- name: skip
-- Marks events as SKIPPED. No column is meant for the time of a skip, from which the retention counts. That time goes into
-- available_at. If that column has a schedule, which a retry will need, the time goes into last_retried_at.
-- An EXPIRED event keeps its status and its times, and only gets the mark of a skip, unless it was cancelled meanwhile.
-- Index: primary key, or the partial index on the ids of unfinished rows or of FAILED and DEAD rows.
-- Locks: the rows. A row that a relay is sending is skipped.
-- $statuses text[]: a row is changed only if it still has one of these statuses
-- $reads_last_error bool: whether last_error can be read
-- $reason text: the reason that the operator gave, or null
with outboxd_free as materialized (
    select id
    from {table} as outbox
    where {changed_rows status::text = any($statuses)}
    for no key update skip locked
),
outboxd_changed as (
    update {table} as outbox
    set status = case when outbox.status::text = 'EXPIRED' then outbox.status else 'SKIPPED' end,
        available_at = case
            when outbox.status::text = 'EXPIRED' or {awaits_schedule} then outbox.available_at
            else clock_timestamp()
        end,
        last_retried_at = case when {awaits_schedule} then clock_timestamp() else outbox.last_retried_at end,
        last_error = (
            select {fitted whole}
            from concat(case when $reads_last_error then '; was: ' || outbox.last_error end) as was,
                concat(case
                    when outbox.status::text <> 'EXPIRED' then coalesce($reason, {skip_mark} || was)
                    when $reads_last_error and {is_cancelled} then outbox.last_error::text
                    else concat({skip_mark}, ': ' || $reason, was)
                end) as whole
        )
    where {is_free}
        and {changed_rows status::text = any($statuses)}
        and not {ambiguous}
    returning outbox.id
)
{changes}

-- name: undo
-- Rolls a statement's changes back, and leaves a transaction open for the commit that follows.
rollback and chain

-- name: check_at_once
-- Checks deferred foreign keys at once, so that a violation fails the DELETE and not the commit.
set constraints all immediate

-- name: purge
-- Deletes old rows that are finished or DEAD.
-- Index: primary key. Locks: the rows. A locked row is skipped.
-- $statuses text[]: a row is changed only if it still has one of these statuses
--
-- No index has the time at which a row of any status was finished. So a purge reads the table from the lowest id upwards,
-- and stops at a page of recent rows.
with outboxd_free as materialized (
    select id
    from {table} as outbox
    where {changed_rows status::text = any($statuses)}
        and {finished_before}
    for update skip locked
),
outboxd_changed as (
    delete from {table} as outbox
    where {is_free}
        and {changed_rows status::text = any($statuses)}
        and (not {loose_ids} or {finished_before})
        and not ({ambiguous} and status::text = 'DEAD')
    returning outbox.id
)
{changes}

-- part: finished_before
-- True if a row became finished or DEAD at least $age seconds before $began. Unless it is PUBLISHED, no
-- single column is reliable: the relay writes the time to last_retried_at (DEAD) or to available_at (EXPIRED, SKIPPED),
-- but an older relay or a person may have set only the status. So the latest of the row's past times is used.
-- $age float8
-- $began float8: in seconds since 1970
case
    when status::text = 'PUBLISHED' then {published}
    else greatest(
        case when created_at <= statement_timestamp() then created_at end,
        last_retried_at,
        case when available_at <= statement_timestamp() then available_at end,
        case when expired_at <= statement_timestamp() then expired_at end
    )
end <= to_timestamp($began) - make_interval(secs => $age)

-- part: recent
-- True if a row was created within the last $age seconds. A created_at that is in the future, or that is recent
-- although the row was published earlier, comes from a wrong clock and does not count.
-- $age float8
created_at > statement_timestamp() - make_interval(secs => $age)
    and created_at <= statement_timestamp()
    and (published_at is null or published_at > statement_timestamp() - make_interval(secs => $age))
