-- The status in our spelling; null if it is none of ours. A case-insensitive column may spell it otherwise.
(
    select name
    from unnest(array['WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED']) as name
    where name = status::text
)
