-- Which columns the table has, of which types, and whether its constraints know our statuses.
-- Parameters: $1 the table's quoted name.
-- No rows when there is no such table. Reads the catalogue; writing out the constraints takes the weakest lock on
-- the table, so it waits behind DDL.
select
    attribute.attname::text,
    format_type(type.oid, null),
    case
        when type.typtype = 'e' then
            array(select enumlabel::text from pg_enum where enumtypid = type.oid)
    end,
    (
        select string_agg(pg_get_constraintdef(c.oid), ' and ')
        from pg_constraint as c
        where c.conrelid = attribute.attrelid
            and c.contype = 'c'
            and c.conkey @> array[attribute.attnum]
    ),
    -- Those of them that may list our statuses.
    (
        select string_agg(quote_ident(c.conname), ', ' order by c.conname)
        from pg_constraint as c
        where c.conrelid = attribute.attrelid
            and c.contype = 'c'
            and c.conkey @> array[attribute.attnum]
            and pg_get_constraintdef(c.oid) like '%''WAITING''%'
            and pg_get_constraintdef(c.oid) like '%''PUBLISHED''%'
    ),
    case when type.oid in ('varchar'::regtype, 'bpchar'::regtype) and base.typmod > 4 then base.typmod - 4 end
from pg_attribute as attribute
cross join lateral (
    -- Through domains, down to their base type.
    with recursive layer (oid, typmod) as (
        select attribute.atttypid, attribute.atttypmod
        union all
        select typbasetype, typtypmod from layer join pg_type using (oid) where typtype = 'd'
    )
    select oid, typmod from layer
) as base
join pg_type as type on type.oid = base.oid and type.typtype <> 'd'
where attribute.attrelid = to_regclass($1)
    and attribute.attnum > 0
    and not attribute.attisdropped
order by attribute.attnum
