-- The triggers, rules and policies that see a settle, by kind and quoted name. Triggers count if they are enabled, not
-- internal, and fire on an update of these columns. Policies count if they apply to the role and filter anything. That
-- includes select policies, because the updated row must pass them.
-- Parameters: $1 the table's quoted name, $2 the columns that a relay writes.
-- Reads the catalogue only. Locks: none.
with recursive relation as (
    select to_regclass($1)::oid as oid, false as is_child
    union
    -- Partitions, and what inherits in the old way: the table's rows may be in any of them.
    select inhrelid, true
    from relation
    join pg_inherits on inhparent = relation.oid
)
select 'trigger', quote_ident(tgname) || case when is_child then ' on ' || relation.oid::regclass else '' end
from relation
join pg_trigger on tgrelid = relation.oid
where not tgisinternal
    and tgenabled in ('O', 'A')
    -- The bit of the events that means UPDATE.
    and tgtype & 16 <> 0
    -- On a child only row triggers fire. Leave out a partition's copies of its parent's.
    and (not is_child or (tgtype & 1 <> 0 and tgparentid = 0))
    and (
        cardinality(tgattr::int2[]) = 0
        or exists (
            select
            from pg_attribute
            where attrelid = tgrelid and attnum = any(tgattr::int2[]) and attname = any($2)
        )
    )
union all
select 'rule', quote_ident(rulename)
from pg_rewrite
where ev_class = to_regclass($1)
    and ev_enabled in ('O', 'A')
    and ev_type = '2'
union all
select 'policy', quote_ident(polname)
from pg_policy
where polrelid = to_regclass($1)
    and row_security_active(polrelid)
    and polcmd in ('r', 'w', '*')
    and exists (select from unnest(polroles) as role where role = 0 or pg_has_role(role, 'usage'))
    and not (
        coalesce(pg_get_expr(polqual, polrelid), '') = 'true'
        and coalesce(pg_get_expr(polwithcheck, polrelid), 'true') = 'true'
    )
order by 1 desc, 2
