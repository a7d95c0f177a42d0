-- How a row's values are read and written. Parts that statements of several topics share.

-- part: age
-- How long ago a time was, in seconds. Negative for a time to come, null for an infinite one.
extract(epoch from statement_timestamp() - case when isfinite({column}) then {column} end)::float8

-- part: time
-- A time as text in UTC, whatever the session's zone; `infinity` stays what it is.
coalesce(
    to_char({column}::timestamptz at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'),
    {column}::text
)

-- part: text
-- The beginning of a text column, as bytes. A column that cannot be read yields null.
-- $unreadable text[]: the names of the columns that cannot be read
case when '{column}' <> all($unreadable) then convert_to(left({column}::text, 4096), {wire}) end

-- part: wire
-- The encoding to ask for in `convert_to(text, ...)`, so that a text comes as bytes. A SQL_ASCII database refuses to send
-- a text that is no UTF-8, and its `left()` counts bytes, so it may cut a good text within a character.
case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end

-- part: status
-- The status in our spelling; null if it is none of ours. A case-insensitive column may spell it otherwise.
(
    select name
    from unnest(array['WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED']) as name
    where name = status::text
)

-- part: fitted
-- A text, cut to fit last_error. SQL_ASCII counts bytes, so there the last character is dropped: it may be incomplete.
case
    when length({column}) > least({last_error_max}, 1000) and getdatabaseencoding() = 'SQL_ASCII' then
        regexp_replace(left({column}, least({last_error_max}, 1000)) collate "C", E'[\\xC0-\\xFF][\\x80-\\xBF]*$', '')
    else left({column}, least({last_error_max}, 1000))
end

-- part: identity
-- Which event a row of `outbox` holds, as one number. Row ids are given out again after a restore, a failover to an older
-- copy or `truncate ... restart identity`, and so are event ids that are counters. One event may have a row for each
-- destination. Without a time of creation, the payload has to tell events apart.
-- It does not depend on the session's zone. A float8 tells microseconds apart until the year 2242.
hashtextextended(
    concat_ws(
        ' ', outbox.event_id, outbox.event_type, outbox.exchange, '/', outbox.routing_key,
        case when outbox.created_at is null then outbox.payload::text end
    ) collate "C",
    hashfloat8extended(coalesce(date_part('epoch', outbox.created_at), 0), 0)
)

-- part: size
-- How many bytes a row brings into memory, with its payload as the text that is published.
-- $payload_max int4: in bytes. A larger payload is not fetched, and counts 0
-- $headers_max int4: the same for the text of the headers
(
    coalesce(case when octet_length({payload_text}) <= $payload_max then octet_length({payload_text}) end, 0)::bigint
    + coalesce(case when octet_length(headers::text) <= $headers_max then octet_length(headers::text) end, 0)::bigint
)
