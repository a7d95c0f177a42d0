-- Describes the function that has the name of one of ours.
-- Parameters: $1 its signature with quoted names.
-- No rows if there is none. Reads the catalogue only.
select
    prosrc as body,
    coalesce(proconfig::text like '%search_path=%', false) as has_path,
    -- It is ours, for a table that has since been renamed or moved.
    target is not null and to_regclass(target) is null as is_orphan,
    target
from pg_proc
cross join coalesce(
    substring(prosrc from 'kind (".*")[.]event_type%type;'),
    substring(prosrc from 'outbox constant regclass := [$]name[0-9]*[$](".*")[$]name[0-9]*[$];')
) as target
where oid = to_regprocedure($1)
