-- Whether a command may have meant another row with the same id: one that it applies to as well, or that it was asked for.
-- Parameters: $1 the row ids; $2 the statuses that it applies to; $6 the event ids that it was given.
(
    {loose_ids} and id in (
        select id
        from {table}
        where id = any($1)
        group by id
        having count(*) filter (where status::text = any($2)) > 1
            or not bool_or(status::text = any($2)) filter (where event_id = any($6))
    )
)
