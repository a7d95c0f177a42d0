-- Deletes finished rows.
-- Parameters: $1 the row ids; $2 the statuses that they must still have; those of `ambiguous` and `finished_before`.
-- Index: primary key. Locks: the rows. A locked row is passed over.
--
-- No index finds old rows, on purpose: every event would pay for it. The walk goes up from the lowest id, and ends at a
-- page of recent rows.
with free as materialized (
    select id
    from {table}
    where id = any($1)
        and status::text = any($2)
        and {finished_before}
    order by id
    for update skip locked
),
changed as (
    delete from {table} as outbox
    where outbox.id = any(array(select id from free))
        and status::text = any($2)
        and (not {loose_ids} or {finished_before})
        and not ({ambiguous} and status::text = 'DEAD')
    returning outbox.id
)
select (select count(*) from free) as free, (select count(*) from changed) as changed
