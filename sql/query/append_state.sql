-- The append function's body; whether it has a search path of its own; and whether it is ours, for a table that has since
-- been renamed or moved.
-- Parameters: $1 its signature with quoted names.
-- No rows if there is none. Reads the catalogue only.
select
    prosrc,
    coalesce(proconfig::text like '%search_path=%', false),
    target is not null and to_regclass(target) is null
from pg_proc
cross join substring(prosrc from 'kind (".*")[.]event_type%type;') as target
where oid = to_regprocedure($1)
