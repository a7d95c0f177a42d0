-- These statements find out whether row security hides rows from the session's role.

-- name: policies
-- Combines the role's policies into one condition on the table's columns. Returns no row if row security does not apply
-- to the role.
-- The statement `passes` later tests the condition on a row of nulls, to learn whether it is true for every row. That
-- conclusion is valid only for an expression that reads no column, or that consists of AND, OR, NOT and strict
-- functions (which return null for a null argument). Any other expression is replaced with null, because it may hide
-- rows.
-- $table text: the table's quoted name
-- $commands text[]: any of select, update, delete and check. The last stands for the row after an update
-- Reads the catalog only.
with policy as (
    select
        command,
        polpermissive,
        case
            when tree::text !~ '[{]VAR '
                -- The roles' script of 0.4 has written these policies, which read only the catalog.
                or starts_with(polname, 'outboxd_roles_')
                or (
                    tree::text !~ '[{](?!(VAR|CONST|BOOLEXPR|OPEXPR|FUNCEXPR|RELABELTYPE|COERCEVIAIO|SQLVALUEFUNCTION) )'
                    and not exists (
                        select
                        from regexp_matches(tree::text, 'funcid ([0-9]+)', 'g') as called
                        join pg_proc on pg_proc.oid = called[1]::oid
                        where not proisstrict and pronargs > 0
                    )
                )
            then '(' || pg_get_expr(tree, polrelid) || ')'
            else 'null'
        end as expression
    from unnest($commands) as command
    join pg_policy on polrelid = to_regclass($table)
        and polcmd::text in ('*', case command when 'select' then 'r' when 'delete' then 'd' else 'w' end)
    cross join lateral (select coalesce(case when command = 'check' then polwithcheck end, polqual) as tree) as chosen
    where tree is not null
        and exists (select from unnest(polroles) as role where role = 0 or pg_has_role(role, 'usage'))
), needed as (
    select string_agg(expression, ' or ') filter (where polpermissive) as expression
    from unnest($commands) as command
    left join policy using (command)
    group by command
    union all
    select expression from policy where not polpermissive
)
select
    string_agg('(' || coalesce(expression, 'false') || ')', ' and ') as condition,
    bool_and(expression is not null) as has_policy,
    current_user::text as role,
    -- An additional policy cannot override a restrictive policy, so the fix is then to bypass row security.
    case
        when exists (select from policy where not polpermissive) then format('alter role %I bypassrls', current_user)
        else format(
            'create policy %I on %s%s to %I using (true)',
            concat_ws('_', 'outboxd', $commands[cardinality($commands)], current_user),
            $table,
            case when $commands = array['select'] then ' for select' end,
            current_user
        )
    end as fix
from needed
having row_security_active(to_regclass($table))

-- name: passes
-- Returns whether the condition from `policies` is true for a row of nulls. The statement reads no row.
select ({policies}) is true from (select (null::{table}).*) as nulls

-- name: hides_all
-- Returns whether the table has stored rows but the role sees none of them.
-- $table text: the table's quoted name
-- Reads a sample of about 16 MiB, because the policy may have no index.
select case
    when bytes = 0 then false
    else not exists (select from {table} tablesample system (least(100, 100.0 * (16 << 20) / bytes)))
end
from (
    select coalesce(sum(pg_relation_size(relid)), pg_relation_size(to_regclass($table))) as bytes
    from pg_partition_tree(to_regclass($table))
) as size
