-- These statements erase the payloads of secret events, and find out whether that fails. secret.sql says which events are
-- secret.

-- part: is_erasable
-- True if an event is secret, and nobody needs its payload any more. A DEAD event can be retried until its deadline.
-- Index: the partial index of secret events. Its first column lets a search leave out the backlog. Its second column is
-- `id + 0`, an order that no other index has (see indexes.sql).
{mentions_secret} and case when status in ('WAITING', 'FAILED') then 0 else 1 end = 1 and {is_secret}
    and (status::text in ('PUBLISHED', 'EXPIRED', 'SKIPPED') or status::text = 'DEAD' and {is_overdue}) is true

-- name: first_deadline
-- Returns the seconds until the first deadline of the unfinished secret events after the row $after, with the number of
-- those events and their last id. An event that only mentions the mark counts too, which spares reading the headers.
-- Index: the partial index of secret events. Locks: none.
-- $after int8
select
    count(*) as events,
    max(id)::bigint as last_id,
    extract(epoch from min(deadline) - statement_timestamp())::float8 as seconds
from (
    select id, case when isfinite(expired_at) and expired_at >= {first_real_time} then expired_at end as deadline
    from {table} as outbox
    where {may_be_unfinished_secret} and id + 0 > $after
    order by outbox.id + 0
) as waiting

-- name: expire
-- Marks unfinished secret events as EXPIRED once their deadline has passed, as `settle::expired` does. No claim takes such
-- an event while its key is blocked or the broker is down.
-- Index: the partial index of secret events. Locks: the rows, until the commit. A row that a claim has locked is left to it.
-- $after int8: the last id of the previous batch
-- $rows_max int8
-- $reason text: the new last_error
-- $reason_in_doubt text: the same, for an event that a queue may have from an earlier attempt
-- $in_doubt text[]: the last_error of such an event contains one of these texts
with outboxd_overdue as materialized (
    select id
    from {table} as found
    where {may_be_unfinished_secret} and id + 0 > $after and {is_overdue} is true and {is_secret}
    order by found.id + 0
    limit $rows_max
    for no key update skip locked
)
update {table}
set status = 'EXPIRED',
    available_at = clock_timestamp(),
    last_error = left(case
        when exists (select from unnest($in_doubt) as mark where strpos(last_error::text collate "C", mark) > 0)
            then $reason_in_doubt
        else $reason
    end, {last_error_max})
where {may_be_unfinished_secret}
    and id + 0 between (select min(id) from outboxd_overdue) and (select max(id) from outboxd_overdue)
    and (id in (select id from outboxd_overdue)) is true and {is_overdue} is true and {is_secret}
returning id::bigint

-- part: may_be_unfinished_secret
-- True if an event meets `mentions_secret`, and is WAITING or FAILED.
-- Index: the partial index of secret events.
{mentions_secret} and case when status in ('WAITING', 'FAILED') then 0 else 1 end = 0

-- name: erasable
-- Lists the next rows to erase. Locks: none.
-- $after int8: the last id of the previous list
-- $rows_max int8
select id::bigint
from {table} as outbox
where {is_erasable} and id + 0 > $after
order by outbox.id + 0
limit $rows_max

-- part: mark_name
-- Yields a regular expression that finds the name x-outboxd-secret in the text of the headers.
E'(?<!\\\\)"x[-_]outboxd[-_]secret"'

-- part: false_mark
-- Yields a regular expression for a header that meets `mark_is_false`.
E'\\s*' || {mark_name} || E'\\s*:\\s*(false|null|"false")\\s*'

-- name: erase
-- Replaces each payload by JSON's null, because an application may cast a text column to JSON, even in an index.
-- Renames the mark in the text of the headers, which keeps the other headers as they were written.
-- An event whose mark is false keeps its payload, and only loses the mark, so that no later pass has to read it again.
-- The lock tests the row again, so an event that an operator has just retried keeps its payload. A row that another
-- session has locked is left for the next pass.
-- Locks: the rows, until the commit.
-- $first_id int8
-- $last_id int8
-- $rows_max int8
update {table}
set payload = case when {mark_is_false} then payload else 'null' end,
    headers = case
        when {mark_is_false} then regexp_replace(headers::text collate "C", ',' || {false_mark} || '|' || {false_mark} || ',?', '', 'gi')
        else regexp_replace(headers::text collate "C", {mark_name} || E'(?=\\s*:)', '"x-outboxd-erased"', 'gi')
    end::json
where {is_erasable} and id + 0 between $first_id and $last_id and (id = any(array(
    select id
    from {table} as found
    where {is_erasable} and id + 0 between $first_id and $last_id
    order by found.id + 0
    limit $rows_max
    for no key update skip locked
))) is true
returning id::bigint

-- name: overdue
-- Describes the oldest rows that wait to be erased. `late` is the first that has waited for $age seconds, and `sent` is the
-- first that is PUBLISHED. Locks: none.
-- $rows_max int8
select min(id) filter (where is_late) as late, min(id) filter (where is_sent) as sent
from (
    select id::bigint, coalesce({finished_before}, true) as is_late, status::text = 'PUBLISHED' as is_sent
    from {table} as outbox
    where {is_erasable}
    order by outbox.id + 0
    limit $rows_max
) as erasable

-- name: privilege
-- Returns this role's name, and whether it may erase.
-- Reads the catalog only.
-- $table text: the table's quoted name
select
    current_user::text as role,
    has_column_privilege($table, 'payload', 'update') and has_column_privilege($table, 'headers', 'update') as may_erase

-- name: among_unfinished
-- Looks for a secret event among the newest unfinished ones, in a table without the index of secret events.
-- Index: the partial index on the ids of unfinished rows. Locks: none.
-- $rows_max int8
select min(id)::bigint as first
from (select id, headers from {table} where status in ('WAITING', 'FAILED') order by id desc limit $rows_max) as newest
where {is_secret}

-- name: among_newest
-- Works like `among_unfinished`, for the newest rows of any status.
-- Index: primary key. Locks: none.
-- $rows_max int8
select min(id)::bigint as first
from (select id, headers from {table} order by id desc limit $rows_max) as newest
where {is_secret}
