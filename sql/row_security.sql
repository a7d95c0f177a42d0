-- Whether row security hides rows from the session's role.

-- name: policies
-- The role's policies as one condition that names the table's columns. No row if row security is not in force.
-- Each expression is kept only if it is true of every row once it is true of a row of nulls. That holds if it reads no
-- column, or consists of AND, OR, NOT and strict functions. Any other becomes null: it may hide rows.
-- $table text: the table's quoted name
-- $commands text[]: of select, update, delete, and check (the row after an update)
-- Reads the catalogue only.
with policy as (
    select
        command,
        polpermissive,
        case
            when tree::text !~ '[{]VAR '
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
    -- No further policy outweighs a restrictive one.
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
-- Whether that condition is true of a row of nulls. Reads no row.
select ({policies}) is true from (select (null::{table}).*) as nulls

-- name: hides_all
-- Whether the table has stored rows, and the role sees none.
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
