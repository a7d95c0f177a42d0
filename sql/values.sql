-- These parts read and write single values of a row. Statements in several files use them.

-- part: age
-- Yields how many seconds ago the time {column} was. The result is negative for a future time, and null for infinity.
extract(epoch from statement_timestamp() - case when isfinite({column}) then {column} end)::float8

-- part: time
-- Formats a time as text in UTC, whatever the session's time zone is. An infinite time is written as `infinity` or
-- `-infinity`.
coalesce(
    to_char({column}::timestamptz at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'),
    {column}::text
)

-- part: published
-- Yields the time at which a row was published, or null if it was not. Another program may set only the status. The last
-- attempt or the creation then stands in for published_at, unless the row was created or became due later. Some
-- programs write the year 1 for an attempt that never happened.
coalesce(
    published_at::timestamptz,
    case when status::text = 'PUBLISHED' then greatest(
        coalesce(last_retried_at::timestamptz, created_at::timestamptz),
        case when created_at <= statement_timestamp() then created_at::timestamptz end,
        case when available_at <= statement_timestamp() then available_at::timestamptz end
    ) end
)

-- part: text
-- Yields the first 4,096 characters of a text column, as bytes. A column that cannot be read yields null.
-- $unreadable text[]: the names of the columns that cannot be read
case when '{column}' <> all($unreadable) then convert_to(left({column}::text, 4096), {wire}) end

-- part: wire
-- Yields the encoding for `convert_to(text, ...)`, with which texts are fetched as bytes. A SQL_ASCII database can
-- store invalid UTF-8, and a query fails if it returns such a value as text. Even a valid text can become invalid
-- there, because `left()` counts bytes and may split a character.
case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end

-- part: status
-- Yields the row's status in upper case, or null if it is not one of our statuses. A case-insensitive column may store
-- the status in another case.
(
    select name
    from unnest(array['WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED']) as name
    where name = status::text
)

-- part: fitted
-- Cuts a text so that it fits into last_error. A SQL_ASCII database cuts by bytes, and may split a character. So in
-- such a database, a multibyte character at the end of the cut text is dropped.
case
    when length({column}) > least({last_error_max}, 1000) and getdatabaseencoding() = 'SQL_ASCII' then
        regexp_replace(left({column}, least({last_error_max}, 1000)) collate "C", E'[\\xC0-\\xFF][\\x80-\\xBF]*$', '')
    else left({column}, least({last_error_max}, 1000))
end

-- part: is_cancelled
-- True if last_error has the mark that schema/0024_cancel.sql writes, or as much of it as the column can store. Never null.
starts_with(concat(last_error) collate "C", left('cancelled by the application', {last_error_max}))

-- part: skip_mark
-- Yields the beginning of last_error after a skip. A reason takes its place, except in an EXPIRED row.
'skipped by hand'

-- part: is_given_up
-- True if last_error has the mark of a skip or a cancel. An EXPIRED event with such a mark needs no person. Never null.
({is_cancelled} or starts_with(concat(last_error) collate "C", left({skip_mark}, {last_error_max})))

-- part: identity
-- Yields a hash that identifies the event in a row of `outbox`. The row id is not enough, because ids are reused after
-- a restore, a failover to an older copy, or `truncate ... restart identity`. The same goes for event ids that are
-- counters. The destination is included, because one event may have a row for each destination. The payload is included
-- only if created_at is null.
-- The hash does not depend on the session's time zone. A float8 keeps the microseconds of created_at until the year
-- 2242.
hashtextextended(
    concat_ws(
        ' ', outbox.event_id, outbox.event_type, outbox.exchange, '/', outbox.routing_key,
        case when outbox.created_at is null then outbox.payload::text end
    ) collate "C",
    hashfloat8extended(coalesce(date_part('epoch', outbox.created_at), 0), 0)
)

-- part: size
-- Yields how many bytes a row counts towards batch_bytes. The payload counts with the length of its published text.
-- $payload_max int4: in bytes. A larger payload is not fetched, and counts as 0
(
    coalesce(case when octet_length({payload_text}) <= $payload_max then octet_length({payload_text}) end, 0)::bigint
    + case when headers is null then 0 else coalesce({headers_size}, 0) end
)

-- part: headers_size
-- Yields how many bytes a row's headers count. Beside their text, two things count, up to the limit of 2,000 values:
-- - Each nested object or array takes up to 640 bytes once it is parsed.
-- - The time for encoding a message grows with the square of its values, of which each but the first follows a comma.
--   So 20 values add 90 bytes and 2,000 add 1 MB, which keeps a claim short and also covers the values' memory.
-- $headers_max int4: in bytes. Headers with a longer text are not fetched, and yield null
--
-- Commas and brackets within strings are no values. Removing the strings is slow, so it is done only if the text has
-- so many commas or brackets that they would add over 4 kB. `offset 0` keeps the planner from computing a text again
-- for each use.
(
    select bytes
        + 640 * least(greatest(octet_length(bare) - octet_length(replace(replace(bare, '{', ''), '[', '')) - 1, 0), 2000)
        + (least(octet_length(bare) - octet_length(replace(bare, ',', '')), 2000) ^ 2)::bigint / 4
    from (
        select octet_length(whole) as bytes, case
            when octet_length(whole) - octet_length(replace(whole, ',', '')) < 128
                and octet_length(whole) - octet_length(replace(replace(whole, '{', ''), '[', '')) < 8
                then whole
            else regexp_replace(whole, E'"(?:[^"\\\\]|\\\\.)*"', '', 'g')
        end as bare
        from (select headers::text collate "C" as whole offset 0) as stored
        where octet_length(whole) <= $headers_max
        offset 0
    ) as measured
)
