-- Which event a row holds, as a number that the server makes of the event's id and its exact time of creation. Row ids
-- are given out again (after a restore, a failover to an older copy, `truncate ... restart identity`), and so are event
-- ids that are counters. An expression, part of several statements, for the table as `outbox`.
-- It does not depend on the columns' types or the session's zone. A float8 tells microseconds apart until the year 2242.
hashtextextended(
    coalesce(outbox.event_id::text, '') collate "C",
    hashfloat8extended(coalesce(date_part('epoch', outbox.created_at), 0), 0)
)
