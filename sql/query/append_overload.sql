-- Another function with the name of one of ours, whose calls may fit ours too: they have two to nine arguments.
-- Parameters: $1 the signature of ours, with quoted names. Reads the catalogue only.
select other.oid::regprocedure::text
from pg_proc as ours
join pg_proc as other using (proname, pronamespace)
where ours.oid = to_regprocedure($1)
    and other.oid <> ours.oid
    and other.pronargs >= ours.pronargs - ours.pronargdefaults
    and other.pronargs - other.pronargdefaults <= ours.pronargs
limit 1
