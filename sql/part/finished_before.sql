-- Whether a row was finished at least $15 seconds ago. A PUBLISHED row has published_at. An EXPIRED or SKIPPED row has
-- its end in available_at, unless an older relay or a person marked it. A DEAD row ended with its last attempt.
coalesce(
    case when status::text = 'PUBLISHED' then published_at end,
    greatest(
        case when created_at <= statement_timestamp() then created_at end,
        last_retried_at,
        case when available_at <= statement_timestamp() then available_at end,
        case when expired_at <= statement_timestamp() then expired_at end
    )
) <= statement_timestamp() - make_interval(secs => $15)
