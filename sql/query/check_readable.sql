-- Reads what the messages of rows need, and fails if a value is damaged or cannot be had as UTF-8.
-- Parameters: $1 their ids; $2 seconds after which it reads no further row. Index: primary key. Locks: none.
select sum(
    octet_length(convert_to(concat_ws(' ', event_id, event_type, ordering_key, headers, exchange, routing_key), 'UTF8'))
    + octet_length(convert_to(concat(payload), 'UTF8'))
)
from {table}
where id = any($1) and clock_timestamp() < statement_timestamp() + make_interval(secs => $2)
