-- What can still be read of locked rows that `claim_fetch` fails on. SQL_ASCII asks for the stored bytes, unconverted.
-- Parameters: $1 the ids; $2 how many of the values to read that may be damaged themselves, the most useful first.
-- Index: the one of unfinished rows. Locks: none.
select distinct on (outbox.id)
    id::bigint,
    case when $2 >= 2 then {identity} else 0 end,
    greatest(0, least(coalesce(fail_count, 0), 2147483647))::integer,
    case when $2 >= 1 then substr(convert_to(event_id::text, 'SQL_ASCII'), 1, 256) end,
    case when $2 >= 2 then substr(convert_to(event_type::text, 'SQL_ASCII'), 1, 256) end,
    case when $2 >= 3 then substr(convert_to(last_error::text, 'SQL_ASCII'), 1, 1000) end
from {table} as outbox
where id = any($1) and status in ('WAITING', 'FAILED')
