-- Whether the table takes what will be written, tried on made-up values.

-- name: begin
-- Begins a question that may fail; `end` ends it. It may run the application's functions, so it must not write.
savepoint trial;
set transaction read only

-- name: end
-- Ends what `begin` began, whether it failed or not.
rollback to savepoint trial;
release savepoint trial

-- name: constraints
-- The table's CHECKs and foreign keys, each as a condition on a row. A foreign key yields one for each of its columns.
-- The CHECKs that child tables add are included. That of a partition holds only for rows within its bounds.
-- Reads the catalogue only.
-- $table text: its quoted name
with recursive children as (
    select inhrelid from pg_inherits where inhparent = to_regclass($table)
    union
    select pg_inherits.inhrelid from children join pg_inherits on inhparent = children.inhrelid
)
select
    quote_ident(conname) as name,
    nullif(conrelid, to_regclass($table)::oid)::regclass::text as child,
    array(
        select attname::text
        from pg_attribute
        where attrelid = conrelid and (attnum = any(conkey) or strpos(bounds, '(' || quote_ident(attname) || ' ') > 0)
    ) as columns,
    concat(pg_get_expr(conbin, conrelid), ' or not ' || bounds) as condition,
    null as referenced,
    cardinality(conkey) = 1 as has_one_column
from pg_constraint
cross join pg_get_partition_constraintdef(nullif(conrelid, to_regclass($table)::oid)) as bounds
where contype = 'c' and (conrelid = to_regclass($table) or (conrelid in (table children) and coninhcount = 0))
union all
select
    quote_ident(conname),
    null,
    array[ours.attname::text],
    format(
        '%1$I is null or %1$I in (select other.%2$I from %3$s as other)',
        ours.attname, theirs.attname, confrelid::regclass
    ),
    format('%s (%I)', confrelid::regclass, theirs.attname),
    cardinality(conkey) = 1
from pg_constraint
cross join unnest(conkey, confkey) as pair (ours, theirs)
join pg_attribute as ours on ours.attrelid = conrelid and ours.attnum = pair.ours
join pg_attribute as theirs on theirs.attrelid = confrelid and theirs.attnum = pair.theirs
where conrelid = to_regclass($table) and contype = 'f' and conparentid = 0
    -- The key sees rows that row security may hide from us.
    and not row_security_active(confrelid)
    -- A null in another column of the key switches it off.
    and not exists (
        select from pg_attribute
        where attrelid = conrelid and attnum = any(conkey) and attnum <> pair.ours and not attnotnull
    )
order by name

-- name: row
-- Whether a constraint refuses both of two made-up rows. Does not read the outbox.
select bool_and(({condition}) is false) as refuses
from (select {first} union all select {second}) as made_up

-- name: status
-- A row if the default of the column status is none of our statuses.
-- Reads no table.
select status::text
from (select ({default})::{type} as status) as new
where status::text not in ('WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED')

-- name: update
-- Fails if the server refuses every update of the table. Nothing runs, not even a trigger.
-- Locks: the table, as a writer does.
explain update {table} set fail_count = fail_count

-- name: value
-- Fails if an enum or a domain refuses a value. Locks: none.
select cast({value} as {type})::text
