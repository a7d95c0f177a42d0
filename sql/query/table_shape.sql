-- The table's columns. A domain counts as its base type.
-- Parameters: $1 the table's quoted name.
-- No rows if there is no such table. Reads the catalogue. Printing an expression takes the weakest lock on the table, so
-- this waits behind DDL.
select
    attname::text as name,
    format_type(type.oid, null) as kind,
    format_type(atttypid, atttypmod) as declared,
    concat(format_type(type.oid, base.typmod), ' collate ' || nullif(attcollation, 0)::regcollation) as base,
    -- A domain over an enum cannot be compared with a literal.
    type.typcategory = 'S' or (type.typtype = 'e' and type.oid = atttypid) as holds_words,
    type.typtype = 'e' or type.oid <> atttypid as is_restricted,
    case when type.oid in ('varchar'::regtype, 'bpchar'::regtype) and base.typmod > 4 then base.typmod - 4 end as length,
    attnotnull as is_not_null,
    attname = 'id' and exists (
        select
        from pg_index
        where indrelid = attrelid and indisunique and indisvalid and indnkeyatts = 1 and indkey[0] = attnum and indpred is null
    ) as is_unique,
    (
        select min(oid::regclass::text)
        from pg_inherits
        join pg_class on oid = inhrelid
        where attname = 'id' and inhparent = attrelid and not relispartition
    ) as child,
    attgenerated <> '' or attidentity <> '' as is_generated,
    coalesce(pg_get_expr(adbin, adrelid), (select typdefault from pg_type where oid = atttypid)) as default_value,
    -- The statuses that an enum, or a CHECK that looks like a list of statuses, does not mention. Only a hint.
    array(
        select status
        from unnest(array['FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED']) as status
        where attname = 'status' and case
            when type.typtype = 'e' then not exists (select from pg_enum where enumtypid = type.oid and enumlabel = status)
            else checks.sql like all (array['%''WAITING''%', '%''PUBLISHED''%'])
                and strpos(checks.sql, quote_literal(status)) = 0
        end
    ) as unlisted
from pg_attribute
left join pg_attrdef on adrelid = attrelid and adnum = attnum
cross join lateral (
    with recursive layer (oid, typmod) as (
        select atttypid, atttypmod
        union all
        select typbasetype, typtypmod from layer join pg_type using (oid) where typtype = 'd'
    )
    select oid, typmod from layer
) as base
join pg_type as type on type.oid = base.oid and type.typtype <> 'd'
cross join lateral (
    select string_agg(pg_get_constraintdef(oid), ' ') as sql
    from pg_constraint
    where attname = 'status' and conrelid = attrelid and contype = 'c' and attnum = any(conkey)
) as checks
where attrelid = to_regclass($1) and attnum > 0 and not attisdropped
order by attnum
