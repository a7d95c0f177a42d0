-- What an operator changes by hand: retry, skip and purge, and the walk that finds their rows.

-- name: page
-- One page of an operator's walk through the table: where it ends, and which of its rows match.
-- Index: primary key, or the partial one that $index names. Locks: none.
-- $ids int8[]: this and the next nine are null for no condition
-- $types text[]: LIKE patterns
-- $key varchar
-- $statuses text[]
-- $older_than float8: in seconds
-- $newer_than float8
-- $published_since float8: in seconds since 1970
-- $published_until float8
-- $error text: a part of last_error, or the word of a reason
-- $after int8: a row id
-- $page_rows int8
-- $matches_max int8
-- $index text
-- $leaves_overdue bool: whether a row past its deadline is left as it is
--
-- Texts are searched by bytes, because a nondeterministic collation refuses LIKE and strpos. The key is a varchar, which
-- finds the index of a char(n) column, too.
with page as materialized (
    select
        id::bigint, event_type, ordering_key, status, created_at, last_retried_at, expired_at, fail_count, available_at,
        published_at, last_error
    from {table} as outbox
    where ($after is null or id {beyond} $after)
        and ($ids is null or id = any($ids))
        and ($index <> 'unfinished' or status in ('WAITING', 'FAILED'))
        and ($index <> 'refused' or status in ('FAILED', 'DEAD'))
        and ($index <> 'keys' or (status in ('WAITING', 'FAILED', 'DEAD') and (ordering_key collate "C") = $key))
    order by outbox.id {direction}
    limit $page_rows
),
matched as materialized (
    select id, $leaves_overdue and coalesce(expired_at <= statement_timestamp(), false) as overdue
    from page
    where ($types is null or (event_type::text collate "C") like any($types))
        and ($key is null or (ordering_key collate "C") = $key)
        and ($statuses is null or status::text = any($statuses))
        and ($older_than is null or created_at <= statement_timestamp() - make_interval(secs => $older_than))
        and ($newer_than is null or created_at >= statement_timestamp() - make_interval(secs => $newer_than))
        and ($published_since is null or published_at >= to_timestamp($published_since))
        and ($published_until is null or published_at <= to_timestamp($published_until))
        and ($error is null or {has_error})
        and {applies}
    order by id {direction}
    limit $matches_max
)
select
    {last}(id) as last,
    count(*) as length,
    coalesce(bool_and({ends}), false) as ends,
    array(select id from matched order by id {direction}) as matched,
    array(select id from matched where overdue) as overdue
from page

-- part: has_error
-- Whether last_error matches an operator's search text, as `last_error::matches` decides it.
-- $error text
-- $error_reason text: the reason that $error names, or null
-- $marks text[]: parts of stored texts. The first one that last_error contains gives its reason
-- $mark_reasons text[]: the reason of each mark
case
    when last_error is null then false
    when $error_reason is null then strpos(lower(last_error collate "C"), lower($error collate "C")) > 0
    else strpos(last_error collate "C", $error) > 0 or $error_reason = coalesce(
        (
            select known.reason
            from unnest($marks, $mark_reasons) with ordinality as known (mark, reason, place)
            where strpos(last_error collate "C", known.mark) > 0
            order by known.place
            limit 1
        ),
        'other'
    )
end

-- name: named
-- The rows of these events, each with the place of its event among those asked for, from 1 on.
-- Index: the unique one on event_id, and the primary key. Locks: none.
-- $event_ids varchar[]
-- $ids int8[]: as long as $event_ids. Each place holds one of the two
--
-- The event ids are varchars: a text would not find the index of a char(n) column.
select wanted.place, outbox.id::bigint
from unnest($event_ids) with ordinality as wanted (event_id, place)
join {table} as outbox on outbox.event_id = wanted.event_id
union all
select wanted.place, outbox.id::bigint
from unnest($ids) with ordinality as wanted (id, place)
join {table} as outbox on outbox.id = wanted.id
order by id

-- part: ambiguous
-- Whether a command may have meant another row with the same id: one that it applies to as well, or that it was asked for.
-- $ids int8[]
-- $statuses text[]: those that the command applies to
-- $event_ids varchar[]: those that it was given
(
    {loose_ids} and id in (
        select id
        from {table}
        where id = any($ids)
        group by id
        having count(*) filter (where status::text = any($statuses)) > 1
            or not bool_or(status::text = any($statuses)) filter (where event_id = any($event_ids))
    )
)

-- name: retry
-- Makes events due again. They become FAILED, because min_age and max_age concern only WAITING ones.
-- Index: primary key. Locks: the rows. A row that a relay is sending is skipped.
-- Due times grow with the id, so no event of a key is due before its predecessor.
-- A SKIPPED event counts as possibly delivered, because a skip replaces the last_error that would tell.
-- $ids int8[]
-- $statuses text[]: those that the rows must still have
-- $reads_last_error bool: whether last_error can be read
-- $began float8: when the command began, in seconds since 1970
-- $changed int8: how many events it has changed so far
-- $retried text: how last_error begins
-- $resent text: the same for an event that may have been delivered
-- $doubts text[]: the beginnings of last_error that say so
-- $rate float8: events a second, or null for all at once
-- $life float8: the new deadline in seconds after the due time, or null
-- $drops_deadline bool
with free as materialized (
    select id
    from {table}
    where id = any($ids)
        and status::text = any($statuses)
        and {retryable}
    order by id
    for no key update skip locked
),
spread as materialized (
    select
        id as row_id,
        coalesce(
            to_timestamp($began) + make_interval(secs => ($changed + row_number() over (order by id) - 1) / $rate),
            clock_timestamp()
        ) as due_at
    from free
),
changed as (
    update {table} as outbox
    set status = 'FAILED',
        fail_count = 0,
        available_at = spread.due_at,
        published_at = null,
        last_retried_at = null,
        expired_at = case
            when not $drops_deadline then coalesce(spread.due_at + make_interval(secs => $life), outbox.expired_at)
        end,
        last_error = (
            select {fitted whole}
            from concat(
                case
                    when outbox.status::text in ('PUBLISHED', 'SKIPPED') or not $reads_last_error then $resent
                    when (outbox.last_error::text collate "C") ^@ any($doubts) then $resent
                    else $retried
                end,
                '; was ' || outbox.status::text,
                ' at ' || {time outbox.published_at},
                case when $reads_last_error then ': ' || outbox.last_error end
            ) as whole
        )
    from spread
    where outbox.id = spread.row_id and outbox.id = any($ids)
        and status::text = any($statuses)
        and not {ambiguous}
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed

-- part: retryable
-- Whether `retry` applies to a row. It leaves the FAILED rows that it has made due itself.
-- $also_due bool: whether it applies to FAILED rows that are due already
-- $retried text: as in `retry`
-- $resent text
case
    when status <> 'FAILED' then true
    when not $also_due and (available_at is null or available_at <= statement_timestamp()) then false
    when fail_count > 0 or last_retried_at is not null or last_error is null then true
    else not starts_with(last_error collate "C", left($retried, {last_error_max}))
        and not starts_with(last_error collate "C", left($resent, {last_error_max}))
end

-- name: skip
-- Gives events up. The time goes into available_at: SKIPPED has no column of its own, and retention counts from there.
-- Index: primary key. Locks: the rows. A row that a relay is sending is skipped.
-- $ids int8[]
-- $statuses text[]: those that the rows must still have
-- $reads_last_error bool: whether last_error can be read
-- $reason text: the operator's, or null
-- $skipped text: how last_error begins without one
with free as materialized (
    select id
    from {table}
    where id = any($ids)
        and status::text = any($statuses)
    order by id
    for no key update skip locked
),
changed as (
    update {table} as outbox
    set status = 'SKIPPED',
        available_at = clock_timestamp(),
        last_error = (
            select {fitted whole}
            from coalesce(
                $reason, concat($skipped, case when $reads_last_error then '; was: ' || outbox.last_error end)
            ) as whole
        )
    where outbox.id = any(array(select id from free))
        and status::text = any($statuses)
        and not {ambiguous}
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed

-- name: check_at_once
-- Makes a deferred foreign key fail the delete itself, and not its commit.
set constraints all immediate

-- name: purge
-- Deletes finished rows.
-- Index: primary key. Locks: the rows. A locked row is skipped.
-- $ids int8[]
-- $statuses text[]: those that the rows must still have
--
-- No index finds old rows, on purpose: every event would pay for it. The walk goes up from the lowest id, and ends at a
-- page of recent rows.
with free as materialized (
    select id
    from {table}
    where id = any($ids)
        and status::text = any($statuses)
        and {finished_before}
    order by id
    for update skip locked
),
changed as (
    delete from {table} as outbox
    where outbox.id = any(array(select id from free))
        and status::text = any($statuses)
        and (not {loose_ids} or {finished_before})
        and not ({ambiguous} and status::text = 'DEAD')
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed

-- part: finished_before
-- Whether a row was finished at least $age seconds ago. A PUBLISHED row has published_at. An EXPIRED or SKIPPED row has
-- its end in available_at, unless an older relay or a person marked it. A DEAD row ended with its last attempt.
-- $age float8
coalesce(
    case when status::text = 'PUBLISHED' then published_at end,
    greatest(
        case when created_at <= statement_timestamp() then created_at end,
        last_retried_at,
        case when available_at <= statement_timestamp() then available_at end,
        case when expired_at <= statement_timestamp() then expired_at end
    )
) <= statement_timestamp() - make_interval(secs => $age)

-- part: recent
-- Whether a row was created within the last $age seconds. A wrong clock shows as a creation in the future, or after the
-- row's publication.
-- $age float8
created_at > statement_timestamp() - make_interval(secs => $age)
    and created_at <= statement_timestamp()
    and (published_at is null or published_at > statement_timestamp() - make_interval(secs => $age))
