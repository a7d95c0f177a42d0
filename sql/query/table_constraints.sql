-- The table's CHECKs and foreign keys, each as a condition on a row. A foreign key yields one for each of its columns.
-- The CHECKs that child tables add are included.
-- Parameters: $1 the table's quoted name.
-- Reads the catalogue only.
with recursive children as (
    select inhrelid from pg_inherits where inhparent = to_regclass($1)
    union
    select pg_inherits.inhrelid from children join pg_inherits on inhparent = children.inhrelid
)
select
    quote_ident(conname) as name,
    nullif(conrelid, to_regclass($1)::oid)::regclass::text as child,
    array(select attname::text from pg_attribute where attrelid = conrelid and attnum = any(conkey)) as columns,
    pg_get_expr(conbin, conrelid) as condition,
    null as referenced,
    cardinality(conkey) = 1 as has_one_column
from pg_constraint
where contype = 'c' and (conrelid = to_regclass($1) or (conrelid in (table children) and coninhcount = 0))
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
where conrelid = to_regclass($1) and contype = 'f' and conparentid = 0
    -- The key sees rows that row security may hide from us.
    and not row_security_active(confrelid)
    -- A null in another column of the key switches it off.
    and not exists (
        select from pg_attribute
        where attrelid = conrelid and attnum = any(conkey) and attnum <> pair.ours and not attnotnull
    )
order by name
