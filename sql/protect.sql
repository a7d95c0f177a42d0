-- These statements keep a table from being dropped by a migration, and from being read by the visitors of a web API.

-- part: is_ours
-- True if the table in the row {column} of pg_class was created by `init`, or has the layout of docs/partitions.md. Any
-- other table is the application's own, so its migrations know it, and may have to drop it.
(
    exists (select from pg_constraint where conrelid = {column}.oid and conname = 'event_outbox_status_is_known')
    or coalesce(pg_get_partkeydef({column}.oid) = 'LIST (status)', false)
)

-- part: lacks_guard
-- True if the table in the row {column} of pg_class should have the function of schema/0019_guard.sql, and does not.
-- That concerns an outbox that is ours, and the two tables of an inbox.
({is_ours {column}} or {column}.relname in ('event_inbox', 'event_inbox_purged')) is true and not exists (
    select from pg_proc where proname = 'outboxd_exclude_this_table_from_your_migrations' and proargtypes[0] = {column}.reltype
)

-- part: may_give_to_owner
-- True if PostgreSQL lets this role give a new object to the role `owner` of the record {column}. A superuser always may.
-- For any other role, the new owner must be able to create objects in the record's `schema`.
current_setting('is_superuser') = 'on' or has_schema_privilege({column}.owner::oid, {column}.schema::oid, 'create')

-- name: guard
-- Runs {statement}, which is a text for format(), with the table's schema and row type, if the table lacks its guard.
-- The table's owner gets the function, so that it can drop it.
do {outer}
declare
    outbox record;
begin
for outbox in
    select relnamespace::regnamespace as schema, reltype::regtype as row_type, relowner::regrole as owner
    from pg_class
    where oid = to_regclass({table_name}) and {lacks_guard pg_class}
loop
    execute format($sql$
{statement}$sql$, outbox.schema, outbox.row_type);
    if {may_give_to_owner outbox} then
        execute format(
            'alter function %s.outboxd_exclude_this_table_from_your_migrations(%s) owner to %s',
            outbox.schema, outbox.row_type, outbox.owner
        );
    end if;
end loop;
end
{outer};

-- part: visitor_names
-- Lists the roles that web APIs give their visitors (PostgREST, Supabase, Neon).
'anon', 'anonymous', 'web_anon', 'authenticated'

-- part: own_tree
-- Lists the table {table_name} and its partitions.
(select to_regclass({table_name}) union select relid from pg_partition_tree(to_regclass({table_name})))

-- part: is_new_outbox
-- True if the outbox is ours, and has neither a page nor its partial indexes yet. The statement that creates the outbox
-- stands outside any block, for the tools that read migrations, so `close` has to recognise a new outbox afterwards.
exists (
    select
    from pg_class
    where oid = to_regclass({table_name})
        and {is_ours pg_class}
        and not exists (select from pg_index where indrelid = pg_class.oid and indpred is not null)
        and (select sum(pg_relation_size(member)) from {own_tree} as members (member)) = 0
)

-- part: is_missing
-- True if the table does not exist yet.
to_regclass({table_name}) is null

-- name: close
-- Runs {statement}. If {is_new} was true before, or the statement has set `is_new`, then takes from PUBLIC and the visitors'
-- roles what default privileges have given them on the table, its partitions and its sequence.
-- A later run leaves the owner's grants alone.
do {outer}
declare
    is_new boolean := {is_new};
    granted record;
begin
{statement}
for granted in
    select distinct
        object.oid::regclass as object,
        case privilege.grantee when 0 then 'public' else privilege.grantee::regrole::text end as visitor
    from pg_class as object
    join pg_default_acl on (defaclrole = relowner or pg_get_userbyid(defaclrole) = current_user)
        and defaclnamespace in (0, relnamespace)
        and defaclobjtype::text = case relkind when 'S' then 'S' else 'r' end
    cross join aclexplode(defaclacl) as privilege
    where is_new
        and (
            object.oid in {own_tree}
            or relkind = 'S' and object.oid in (
                select objid from pg_depend where classid = 'pg_class'::regclass and refobjid = to_regclass({table_name})
            )
        )
        and privilege.grantee <> relowner
        and (privilege.grantee = 0 or pg_get_userbyid(privilege.grantee) in ({visitor_names}))
loop
    execute concat('revoke all on ', granted.object, ' from ', granted.visitor);
end loop;
end
{outer};

-- part: samples_payloads
-- True if pg_stats has or will get payloads of the table with the oid {column}, or of one of its partitions, and `no_statistics`
-- can end that. It cannot if anything but a default or NOT NULL depends on the column, if another table stores the row type, or
-- beside inheritance. A new partition does not inherit the column's statistics target.
exists (
    select
    from pg_attribute
    join pg_class as root on root.oid = attrelid
    where attrelid = {column} and attname = 'payload' and coalesce(attstattarget, -1) <= 0
        and attinhcount = 0 and (root.relkind = 'p' or not root.relhassubclass)
) and exists (
    select
    from pg_attribute as payload
    join pg_class as member on member.oid = attrelid
    join pg_namespace on pg_namespace.oid = relnamespace
    where attrelid = any({partition_tree {column}}) and payload.attname = 'payload' and case coalesce(attstattarget, -1)
        when -1 then true
        when 0 then exists (select from pg_stats where schemaname = nspname and tablename = relname and attname = 'payload')
    end
) and not exists (
    select
    from pg_attribute
    join pg_type as row_type on row_type.oid = (select reltype from pg_class where oid = attrelid)
    cross join lateral (
        select
        from pg_depend
        where refclassid = 'pg_class'::regclass and refobjid = attrelid and refobjsubid = attnum
            and not (classid = 'pg_attrdef'::regclass and deptype = 'a')
            and not (classid = 'pg_constraint'::regclass and (select contype = 'n' from pg_constraint where oid = objid))
        union all
        select
        from pg_depend
        where refclassid = 'pg_type'::regclass and refobjid in (row_type.oid, row_type.typarray)
            and deptype = 'n' and classid <> 'pg_proc'::regclass
    ) as dependents
    where attrelid = any({partition_tree {column}}) and attname = 'payload'
)

-- part: owns_tree
-- True if this role may alter the table with the oid {column}, and each of its partitions.
(select bool_and(pg_has_role(relowner, 'usage')) from pg_class where oid = any({partition_tree {column}}))

-- name: has_statistics
-- Returns whether `no_statistics` has anything to do, whether this role may run it, and whether row security hides the table's
-- samples from this role. Reads the catalog only.
-- $table text: the table's quoted name
select {samples_payloads outbox} as samples_payloads, {owns_tree outbox} as may_alter, row_security_active(outbox) as are_samples_hidden
from (select to_regclass($table)::oid) as given (outbox)

-- name: no_new_samples
-- Keeps ANALYZE from copying further payloads into pg_stats, and leaves the old samples.
-- Locks: none that keep readers or writers out.
alter table {table} alter payload set statistics 0

-- name: no_statistics
-- Keeps ANALYZE from copying payloads into pg_stats, where a secret would outlast its erasing. Old samples would then stay
-- for ever, so the column is given its own type again, which deletes them and rewrites no row. That also resets the
-- column's storage and compression, which are put back.
-- Locks: the table against readers and writers, for a moment.
do {outer}
declare
    outbox constant oid := to_regclass({table_name});
begin
if not ({samples_payloads outbox}) then
    return;
elsif not {owns_tree outbox} then
    raise warning using message = concat('outboxd: pg_stats keeps payloads of table ', outbox::regclass, ', because a partition has another owner'),
        hint = 'Run outboxd init as a superuser, or give each partition to the owner of the table.';
else
    execute (
        select string_agg(statement, '; ' order by step)
        from pg_attribute
        join pg_type on pg_type.oid = atttypid
        cross join lateral (
            select 1, concat(
                'alter table ', outbox::regclass, ' alter payload set statistics 0, alter payload type ',
                format_type(atttypid, atttypmod), ' collate ' || nullif(attcollation, 0)::regcollation
            )
            where attrelid = outbox
            union all
            select 2, concat(
                'alter table only ', attrelid::regclass, ' alter payload set storage ',
                case attstorage when 'p' then 'plain' when 'e' then 'external' when 'm' then 'main' else 'extended' end,
                ', alter payload set compression ', case attcompression when 'p' then 'pglz' when 'l' then 'lz4' else 'default' end
            )
            where attstorage <> typstorage or attcompression <> ''
        ) as steps (step, statement)
        where attrelid = any({partition_tree outbox}) and attname = 'payload'
    );
end if;
end
{outer};

-- part: revoke_triggers
-- Yields the statement that takes TRIGGER and REFERENCES from all roles but the owner, on the table with the oid `outbox` and
-- on its partitions, as far as each `member` meets the condition {column}. Yields null if no such role has them. They let a role
-- attach its own code to updates of the table, which outboxd's functions run as the table's owner.
(
    select 'revoke trigger, references on ' || string_agg(distinct member.oid::regclass::text, ', ')
        || ' from ' || string_agg(distinct case grantee when 0 then 'public' else grantee::regrole::text end, ', ') || ' cascade'
    from pg_class as member
    cross join lateral (
        select member.relacl union all select attacl from pg_attribute where attrelid = member.oid and not attisdropped
    ) as lists (acl)
    cross join aclexplode(acl)
    where member.oid = any({partition_tree outbox}) and {column}
        and privilege_type in ('TRIGGER', 'REFERENCES')
        and grantee not in (member.relowner, (select relowner from pg_class where oid = outbox))
)

-- part: revoke_own_triggers
-- Works like `revoke_triggers`, but leaves out the tables on which this role cannot revoke, such as another role's partitions.
{revoke_triggers pg_has_role(member.relowner, 'usage')}

-- part: close_to_triggers
-- Runs the statement of `revoke_own_triggers`, and says so. This is PL/pgSQL for {after} in the statement `replace`.
declare
    revoking constant text := {revoke_own_triggers};
begin
if revoking is not null then
    execute revoking;
    raise warning using message = 'outboxd has run this, so that no role can have its code run as the table''s owner: ' || revoking;
end if;
end;

-- name: exposed
-- Returns PUBLIC and the visitors' roles that may use the table's rows, or null if there are none. A role is left out if
-- row security is enabled and no policy admits the role. `is_open` is false if the roles may only append events, for
-- which an ORM also reads the two ids.
-- $table text: the table's quoted name
-- Reads the catalog only. Locks: none.
select
    string_agg(distinct visitor.name::text, ', ' order by visitor.name::text) as roles,
    -- Partitions are listed too, because a partition has its own privileges and can be read directly.
    concat_ws(', ', $table, string_agg(distinct nullif(relation.oid, to_regclass($table)::oid)::regclass::text, ', ')) as tables,
    coalesce(bool_or(is_open), false) as is_open
from pg_class as relation
cross join (
    select 0::oid as oid, 'public'::name as name, false as bypasses
    union all
    select oid, rolname, rolbypassrls from pg_roles where rolname in ({visitor_names})
) as visitor
cross join lateral (
    select
        has_any_column_privilege(visitor.name, relation.oid, 'update')
        or has_table_privilege(visitor.name, relation.oid, 'delete, truncate')
        or exists (
            select
            from pg_attribute
            where attrelid = relation.oid and attnum > 0 and attname not in ('id', 'event_id')
                and has_column_privilege(visitor.name, attrelid, attnum, 'select')
        ) as is_open
) as privileges
where relation.oid in (select relid from {tree})
    and (visitor.oid = 0 or has_schema_privilege(visitor.name, relnamespace, 'usage'))
    and (is_open or has_any_column_privilege(visitor.name, relation.oid, 'insert'))
    and (
        not relrowsecurity
        or bypasses
        or exists (
            select
            from pg_policy, unnest(polroles) as role
            where polrelid = relation.oid and polpermissive and (role = 0 or pg_has_role(visitor.oid, role, 'usage'))
        )
    )

-- name: cascading_tools
-- Lists the migration tools that drop a table which their models lack with CASCADE, and whose version table is in this
-- database. `needs_schema` is true if the tool's recipe gives the outbox a schema of its own. Reads the catalog only.
select tool, needs_schema
from (
    values
        ('Drizzle', true, null, '__drizzle_migrations'),
        ('MikroORM', true, null, 'mikro_orm_migrations'),
        ('Prisma', false, 'prisma_contract', 'marker')
) as tools (tool, needs_schema, version_schema, version_table)
where exists (
    select
    from pg_class
    where relname = version_table::name and relkind = 'r'
        and (version_schema is null or relnamespace = to_regnamespace(version_schema))
)
