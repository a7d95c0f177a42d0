-- Whether a row of `outbox` shares its id with another one that is still to be sent. A twin may have been committed since
-- the claim. The planner drops this for a table whose ids are unique.
(
    {loose_ids} and exists (
        select from {table} as twin where twin.id = outbox.id and twin.status in ('WAITING', 'FAILED') offset 1
    )
)
