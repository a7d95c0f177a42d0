-- Gives events up. The time goes into available_at: SKIPPED has no column of its own, and retention counts from there.
-- Parameters: $1 the row ids; $2 the statuses that they must still have; $3 whether last_error can be read; $15 the
-- operator's reason, or null; $16 how last_error begins without one; that of `ambiguous`.
-- Index: primary key. Locks: the rows. A row that a relay is sending is passed over.
with free as materialized (
    select id
    from {table}
    where id = any($1)
        and status::text = any($2)
    order by id
    for no key update skip locked
),
changed as (
    update {table} as outbox
    set status = 'SKIPPED',
        available_at = clock_timestamp(),
        last_error = (
            select {fitted whole}
            from coalesce($15, concat($16, case when $3 then '; was: ' || outbox.last_error end)) as whole
        )
    where outbox.id = any(array(select id from free))
        and status::text = any($2)
        and not {ambiguous}
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed
