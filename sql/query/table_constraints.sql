-- The table's CHECKs and foreign keys, each as a condition on a row. A foreign key yields one for each of its columns.
-- Parameters: $1 the table's quoted name.
-- Reads the catalogue only.
select
    quote_ident(conname) as name,
    array(select attname::text from pg_attribute where attrelid = conrelid and attnum = any(conkey)) as columns,
    pg_get_expr(conbin, conrelid) as condition,
    null as referenced,
    cardinality(conkey) = 1 as has_one_column
from pg_constraint
where conrelid = to_regclass($1) and contype = 'c'
union all
select
    quote_ident(conname),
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
where conrelid = to_regclass($1) and contype = 'f' and conparentid = 0
    -- The key sees rows that row security may hide from us.
    and not row_security_active(confrelid)
    -- A null in another column of the key switches it off.
    and not exists (
        select from pg_attribute
        where attrelid = conrelid and attnum = any(conkey) and attnum <> pair.ours and not attnotnull
    )
order by name
