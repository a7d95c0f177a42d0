-- Where the table is, or would be created, and what kind of relation it is.
-- Parameters: $1 the table's quoted name, $2 its schema if the name has one.
-- Always one row. Reads the catalogue only.
select
    coalesce(nspname::text, $2, current_schema()::text) as schema,
    -- `create schema if not exists` needs the right to create one even if it exists.
    $2 is null or to_regnamespace(quote_ident($2)) is not null as has_schema,
    case
        when relkind = 'p' then 'partitioned'
        when relkind in ('v', 'm') then 'a view'
        when relkind = 'f' then 'a foreign table'
        when relkind <> 'r' then 'not a table'
    end as unsupported,
    coalesce(reloptions::text like '%autovacuum%', false) as has_autovacuum,
    -- The bits mean: for each row (1), before (2), update (16).
    exists (
        select from pg_trigger where tgrelid = relation and tgtype & 19 = 19 and tgenabled in ('O', 'A')
    ) as rewrites_updates
from to_regclass($1) as relation
left join pg_class on pg_class.oid = relation
left join pg_namespace on pg_namespace.oid = relnamespace
