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
