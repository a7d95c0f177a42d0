-- Makes events due again. They become FAILED, because min_age and max_age concern only WAITING ones.
-- Parameters: $1 the row ids; $2 the statuses that they must still have; $3 whether last_error can be read; $4 when the
-- command began, in seconds since 1970; $5 how many events it has changed so far; those of `retryable`, of which $17 is for
-- an event that may have been delivered; $18 the beginnings of last_error that say so; $19 events a second, or null for
-- all at once; $20 the new deadline in seconds after the due time, or null; $21 whether to drop the deadline; that
-- of `ambiguous`.
-- Index: primary key. Locks: the rows. A row that a relay is sending is passed over.
-- Due times grow with the id, so no event of a key is due before its predecessor.
with free as materialized (
    select id
    from {table}
    where id = any($1)
        and status::text = any($2)
        and {retryable}
    order by id
    for no key update skip locked
),
spread as materialized (
    select
        id as row_id,
        coalesce(
            to_timestamp($4) + make_interval(secs => ($5 + row_number() over (order by id) - 1) / $19),
            clock_timestamp()
        ) as due_at
    from free
),
changed as (
    update {table} as outbox
    set status = 'FAILED',
        fail_count = 0,
        available_at = spread.due_at,
        published_at = null,
        last_retried_at = null,
        expired_at = case when not $21 then coalesce(spread.due_at + make_interval(secs => $20), outbox.expired_at) end,
        last_error = (
            select {fitted whole}
            from concat(
                case
                    when outbox.status = 'PUBLISHED' or not $3 then $17
                    when (outbox.last_error::text collate "C") ^@ any($18) then $17
                    else $16
                end,
                '; was ' || outbox.status::text,
                ' at ' || {time outbox.published_at},
                case when $3 then ': ' || outbox.last_error end
            ) as whole
        )
    from spread
    where outbox.id = spread.row_id and outbox.id = any($1)
        and status::text = any($2)
        and not {ambiguous}
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed
