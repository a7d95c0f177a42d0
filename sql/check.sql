-- These statements use made-up values to check that the table will accept the relay's writes.

-- name: begin
-- Opens a savepoint for a query that may fail. The query may run the application's functions, so the transaction is
-- made read-only until `end` rolls the savepoint back.
savepoint trial;
set transaction read only

-- name: end
-- Rolls back the savepoint that `begin` opened, whether or not the query failed.
rollback to savepoint trial;
release savepoint trial

-- name: constraints
-- Returns the table's CHECK constraints and foreign keys, each as a condition on a row. A foreign key yields one
-- condition for each of its columns. The CHECKs that child tables add are included, and a partition's CHECK applies
-- only to rows within the partition's bounds.
-- Reads the catalog only.
-- $table text: the table's quoted name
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
    -- A foreign key is skipped if row security applies to the referenced table. The server's own check sees all rows of
    -- that table, but our test would miss the hidden ones.
    and not row_security_active(confrelid)
    -- A foreign key is not enforced if one of its columns is null, so a key with another nullable column is skipped.
    and not exists (
        select from pg_attribute
        where attrelid = conrelid and attnum = any(conkey) and attnum <> pair.ours and not attnotnull
    )
order by name

-- name: set
-- Runs several statements that each return one value, and returns those values in order. Each statement stands in
-- parentheses.
select unnest(array[{trials}])::text as value

-- name: row
-- Returns whether a constraint's condition rejects both of two made-up rows. The statement does not read the outbox.
select bool_and(({condition}) is false) as refuses
from (select {first} union all select {second}) as made_up

-- name: status
-- Returns the default of the column status, but only if it is not one of our statuses. The statement reads no table.
select status::text
from (select ({default})::{type} as status) as new
where status::text not in ('WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED')

-- name: update
-- Fails if the server rejects every update of the table. The update is only planned, so not even a trigger runs.
-- Locks: the table, as a writer does.
explain update {table} set fail_count = fail_count

-- name: value
-- Fails if an enum or a domain rejects a value. Locks: none.
select cast({value} as {type})::text
