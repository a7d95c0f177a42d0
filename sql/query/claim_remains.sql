-- What can still be read of locked rows that `claim_fetch` fails on. SQL_ASCII asks for the stored bytes, unconverted.
-- Parameters: $1 the ids; $2 whether to read the texts, which may be damaged themselves.
-- Index: primary key. Locks: none.
select
    id::bigint,
    {identity},
    greatest(0, least(coalesce(fail_count, 0), 2147483647))::integer,
    case when $2 then substr(convert_to(event_id::text, 'SQL_ASCII'), 1, 256) end,
    case when $2 then substr(convert_to(event_type::text, 'SQL_ASCII'), 1, 256) end,
    case when $2 then substr(convert_to(last_error::text, 'SQL_ASCII'), 1, 1000) end
from {table} as outbox
where id = any($1)
