-- This script creates the roles of an outbox, and grants each what its work needs. Run it as a superuser or an administrator in
-- the outbox's database, after `outboxd init`. It can be run again.
--
--   psql URL -v table=event_outbox -f roles.sql
--
-- Write the table's name as in SQL, with its schema if necessary. The roles get no password, so give one to each that logs in.
-- Roles belong to the whole server, so a second outbox needs `-v prefix=staging_outbox`, which replaces `outbox` in their names.
-- In a consumer's own database, `-v table=event_inbox -v prefix=outbox` grants that outbox's roles only the privileges on the inbox.
-- Each run takes the privilege to cancel events from PUBLIC and from the visitors of a web API, such as `authenticated`.

\set ON_ERROR_STOP on
\if :{?table}
\else
    \set table event_outbox
\endif
\set has_prefix :{?prefix}
\if :has_prefix
\else
    \set prefix outbox
\endif
\set QUIET on

begin;
set local client_min_messages = warning;
set local outboxd.roles_table = :'table';
set local outboxd.roles_prefix = :'prefix';
set local outboxd.roles_has_prefix = :'has_prefix';

do $roles$
declare
    table_setting constant text := current_setting('outboxd.roles_table');
    table_parts constant name[] := parse_ident(table_setting);
    table_name constant name := table_parts[cardinality(table_parts)];
    table_schema constant name := table_parts[cardinality(table_parts) - 1];
    -- The search path leaves out public if this role may not use it yet.
    schemas name[] := current_schemas(false) || 'public'::name;
    outbox regclass;
    inbox regclass;
    inbox_purged regclass;
    replays regclass;
    prefix constant text := current_setting('outboxd.roles_prefix');
    relay constant text := prefix || '_relay';
    oncall constant text := prefix || '_oncall';
    purger constant text := prefix || '_purger';
    writer constant text := prefix || '_writer';
    consumer constant text := prefix || '_consumer';
    everybody constant text[] := array[relay, oncall, purger, writer, consumer];
    outcome constant text := 'status, fail_count, available_at, expired_at, last_retried_at, published_at, last_error';
    -- Default privileges, such as Supabase's, can open a new table or function to the visitors of a web API.
    visitors constant text := (
        select concat_ws(', ', 'public', string_agg(rolname, ', '))
        from pg_roles
        where rolname in ('anon', 'anonymous', 'web_anon', 'authenticated')
    );
    -- With TRIGGER or REFERENCES, a role can attach its own code to the outbox, which then runs as the relay or as the owner.
    attachers cursor for
        select distinct pg_class.oid::regclass as relation, coalesce(nullif(grantee, 0)::regrole::text, 'public') as role
        from pg_class
        join pg_attribute on attrelid = pg_class.oid and not attisdropped
        cross join aclexplode(nullif(relacl || attacl, '{}'))
        where pg_class.oid in (select outbox union select relid from pg_partition_tree(outbox))
            and privilege_type in ('TRIGGER', 'REFERENCES') and pg_has_role(relowner, 'usage')
            and grantee not in (relowner, (select relowner from pg_class as root where root.oid = outbox));
    -- PostgreSQL only warns of a grant or a revoke on another owner's object. So those are tested, and noted here if they have failed.
    failed text[];
    missing_policies text[] := '{}';
    may_have_tenants boolean;
    with_inherit constant text := case when current_setting('server_version_num')::integer >= 160000 then 'with inherit true' end;
    leave_owners text := '';
    memberships bigint;
    owner regrole;
    used record;
    ours record;
    need record;
    name text;
begin
    -- The tables are looked up in the catalog, because an administrator may use their schema only as a member of their owner.
    select pg_class.oid, relname, relnamespace, nspname, relrowsecurity into ours
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where relname = table_name and coalesce(nspname = table_schema, nspname = any(schemas))
    order by array_position(schemas, nspname);
    if ours.relname <> 'event_inbox' then
        outbox := ours.oid;
        -- outboxd cuts the table's name too, because PostgreSQL allows a name only 63 bytes.
        name := ours.relname;
        while octet_length(name) > 55 loop
            name := left(name, -1);
        end loop;
        select oid into replays from pg_class where relname = name || '_replays' and relnamespace = ours.relnamespace;
        if replays is null then
            raise warning 'the roles cannot replay events, because table %_replays does not exist', name
                using hint = 'Run outboxd init, and then this script again.';
        end if;
    end if;

    -- Consumers find their inbox by the search path, so that comes before the outbox's schema.
    schemas := case when outbox is null then ours.nspname || schemas else schemas || ours.nspname end;
    select pg_class.oid, (select oid from pg_class where relname = 'event_inbox_purged' and relnamespace = pg_namespace.oid)
    into inbox, inbox_purged
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where relname = 'event_inbox' and nspname = any(schemas)
    order by array_position(schemas, nspname);

    -- A database that has an inbox and no outbox at all needs no table's name.
    if ours.oid is null
        and (inbox is null or table_setting <> 'event_outbox' or exists (select from pg_class where relname = table_name))
    then
        raise undefined_table using
            message = format('cannot find table %s in database %s', table_setting, current_database()),
            hint = 'Check both names, or run outboxd init first. If the table is outside the search path, write its schema too.';
    end if;
    if inbox is null and exists (select from pg_class where relname = 'event_inbox') then
        raise warning 'the roles get no privileges on event_inbox, because it is neither on the search path nor in the outbox''s schema'
            using hint = 'If a consumer of this outbox uses that inbox, run the script again with -v table=SCHEMA.event_inbox.';
    end if;
    -- Such names need no quotes, and PostgreSQL does not cut them.
    if prefix !~ '^[a-z_][a-z0-9_]{0,39}$' then
        raise invalid_name using message = format(
            'the prefix "%s" must have 1 to 40 lower-case letters, digits or underscores, and not begin with a digit', prefix
        );
    end if;

    -- A login can use the privileges of its roles in every database of the server. Only an outbox grants the purger any.
    -- The writer would prove less, because an application's migrations grant it privileges in every database.
    select
        string_agg(distinct datname, ', ') filter (where datname <> current_database()) as other_databases,
        array_agg(distinct datname) filter (where rolname = purger) as outbox_databases
    into used
    from pg_shdepend
    join pg_database on pg_database.oid = dbid
    join pg_roles on pg_roles.oid = refobjid
    where rolname = any(everybody) and deptype in ('a', 'o'); -- The role has a privilege on an object, or owns it.
    if outbox is not null and current_database() <> all(used.outbox_databases) then
        raise duplicate_object using
            message = format('the roles %s_* belong to another outbox, and have privileges in database %s', prefix, used.other_databases),
            hint = 'Give this outbox roles of its own, with another prefix, such as -v prefix=staging_outbox. '
                'If this database consumes that outbox''s events, -v table=event_inbox grants only the privileges on the inbox. '
                'If it is that outbox in a new database, see the special cases in docs/privileges.md.';
    end if;
    -- A copy of a database has the grants of its original, so only the user can tell which is which.
    if used.other_databases is not null and used.outbox_databases is distinct from array[current_database()]
        and not current_setting('outboxd.roles_has_prefix')::boolean
    then
        raise duplicate_object using
            message = format('the roles outbox_* have privileges in database %s, so this database needs a prefix', used.other_databases),
            hint = 'Give a copy or another outbox roles of its own, as with -v prefix=staging_outbox. '
                'Add -v prefix=outbox only if the logins of that database may work in this one too, as in the original of a copy. '
                'In a consumer''s database, write -v table=event_inbox and the prefix of its outbox.';
    end if;

    -- An administrator who is no superuser grants as a member of the tables' owner. The membership is put back before the commit,
    -- because on RDS a member of a role with rds_iam can no longer log in with a password.
    for owner in select distinct relowner from pg_class where oid in (outbox, replays, inbox, inbox_purged) loop
        continue when pg_has_role(owner, 'usage');
        select count(*) into memberships from pg_auth_members where roleid = owner;
        begin
            execute format('grant %s to current_user %s', owner, with_inherit);
        exception when insufficient_privilege then
            null;
        end;
        if not pg_has_role(owner, 'usage') then
            raise insufficient_privilege using
                message = format('role %I cannot get the privileges of role %s, which owns one of the tables', current_user, owner),
                hint = format('Run the script as a superuser, or as an administrator who may grant role %s, and has INHERIT.', owner);
        end if;
        -- If the grant has added no membership, it has changed one that was there without INHERIT.
        leave_owners := leave_owners || format(
            'revoke %s %s from current_user;',
            case when memberships = (select count(*) from pg_auth_members where roleid = owner) then 'inherit option for' end, owner
        );
    end loop;

    foreach name in array everybody loop
        if to_regrole(name) is null then
            execute format('create role %I login', name);
        end if;
    end loop;

    if outbox is not null then
        -- With `retention`, the relay purges too. An administrator may be unable to repeat the grant of another.
        if not pg_has_role(relay, purger, 'member') then
            execute format('grant %I to %I', purger, relay);
        end if;

        -- The application appends and cancels events.
        for name in
            select oid::regprocedure
            from (
                values ('append', 'append'), ('append_bytes', 'bytes'), ('append_ordered', 'ordered'), ('lock_keys', 'lock_keys'),
                    ('cancel', 'cancel')
            ) as functions (suffix, short_suffix)
            join pg_proc on pronamespace = ours.relnamespace and proname::text = case
                when ours.relname = 'event_outbox' then 'outbox_' || suffix
                when octet_length(ours.relname || '_' || suffix) <= 63 then ours.relname || '_' || suffix
                -- A long name is cut, so that it has at most 63 bytes with its suffix.
                else (
                    select max(left(ours.relname, n))
                    from generate_series(1, 63) as n
                    where octet_length(left(ours.relname, n) || '_' || short_suffix) <= 63
                ) || '_' || short_suffix
            end
            where strpos(prosrc, '."' || replace(ours.relname, '"', '""') || '"') > 0
        loop
            if name like '%cancel%(text)' then
                -- A dump without privileges lets every role execute that function again.
                execute format('revoke execute on function %s from %s', name, visitors);
                if has_function_privilege('public', name, 'execute') then
                    failed := failed || format('revoke execute on function %s from %s', name, visitors);
                end if;
                -- The function refuses a role to which row security applies. Such a role cancels through a SECURITY DEFINER
                -- function of the application, and must then lack this privilege. Grant it yourself to a role with BYPASSRLS.
                continue when ours.relrowsecurity;
            end if;
            execute format('grant execute on function %s to %I', name, writer);
            if not has_function_privilege(writer, name, 'execute') then
                failed := failed || format('grant execute on function %s to %I', name, writer);
            end if;
        end loop;

        -- `outboxd check` reads the sequence of the row ids, and an insert into a serial column draws from it.
        name := pg_get_serial_sequence(outbox::text, 'id');
        if name is not null then
            execute format('grant select on sequence %s to %I, %I', name, relay, oncall);
            execute format('grant usage on sequence %s to %I', name, writer);
        end if;

        for attacher in attachers loop
            execute format('revoke trigger, references on %s from %s cascade', attacher.relation, attacher.role);
            raise info 'revoked trigger and references on % from %, because they let a role run its code as the table''s owner',
                attacher.relation, attacher.role;
        end loop;
        for attacher in attachers loop
            failed := failed || format('revoke trigger, references on %s from %s', attacher.relation, attacher.role);
        end loop;
    end if;

    for need in
        select relation, role, privileges, relnamespace as schema, relrowsecurity and not rolbypassrls as needs_policy
        from (
            values
                -- The relay records the outcome of each event, and erases the payloads of secret events.
                (outbox, array[relay], format('select, update (%s, payload, headers)', outcome)),
                -- The people on call change the outcome when they retry or skip an event.
                (outbox, array[oncall], format('select, update (%s)', outcome)),
                -- A purge deletes old events. Locking a row needs the privilege to update it.
                (outbox, array[purger], 'select, delete, update (last_error)'),
                -- The application appends events. An ORM's insert also reads the ids.
                (outbox, array[writer], 'insert, select (id, event_id)'),
                (replays, array[relay, oncall], 'select, insert, update, delete'),
                -- A consumer records the events that it has handled, and an audit reads those records.
                (inbox, array[consumer], 'select, insert, delete, update (received_at)'),
                (inbox_purged, array[consumer], 'select, insert, update'),
                (inbox, array[relay], 'select'),
                -- The people on call give an event up for a consumer by recording it there.
                (inbox, array[oncall], 'select, insert'),
                (inbox_purged, array[relay, oncall], 'select')
        ) as needs (relation, roles, privileges)
        cross join unnest(roles) as role
        join pg_class on pg_class.oid = relation
        join pg_roles on rolname = role
        order by relation, role
    loop
        if has_schema_privilege(need.schema, 'usage with grant option') then
            execute format('grant usage on schema %s to %I', need.schema::regnamespace, need.role);
        elsif not has_schema_privilege(need.role, need.schema, 'usage') then
            failed := failed || format('grant usage on schema %s to %I', need.schema::regnamespace, need.role);
        end if;
        execute format('grant %s on %s to %I', need.privileges, need.relation, need.role);
        continue when not need.needs_policy;

        -- Under row security, a role needs a policy too. Policies add up, so one of this script's could undo the user's. It therefore
        -- writes none, and reads no condition. Tenants use the writer and the consumer as members, with policies of their own.
        if not exists (
            select
            from pg_policy
            cross join unnest(polroles) as named
            left join pg_roles on pg_roles.oid = named
            where polrelid = need.relation and polpermissive and (need.role not in (writer, consumer) or polcmd in ('*', 'a')) and (
                rolname = need.role
                or need.role in (writer, consumer) and (named = 0 or not rolsuper and pg_has_role(named, need.role, 'usage'))
            )
        ) then
            -- A policy for another role's inserts may be one for tenants, which an open policy for the tenants' role would undo.
            -- The consumer's policy covers all commands, so it would undo any other policy too.
            may_have_tenants := need.role in (writer, consumer) and exists (
                select
                from pg_policy, unnest(polroles) as named
                where polrelid = need.relation and polpermissive and (need.role = consumer or polcmd in ('*', 'a'))
                    and pg_get_userbyid(named) <> all(array_remove(everybody, need.role::text))
            );
            missing_policies := missing_policies || format(
                case
                    when need.role = writer then 'create policy %1$I on %2$s for insert to %1$I with check (%3$s);'
                    when need.privileges = 'select' then 'create policy %1$I on %2$s for select to %1$I using (%3$s);'
                    else 'create policy %1$I on %2$s to %1$I using (%3$s);'
                end,
                need.role, need.relation, (not may_have_tenants)::text
            );
        end if;
        -- The other roles work on all events, and a restrictive policy can hide some whatever else admits them.
        missing_policies := missing_policies || array(
            select format('-- Change the restrictive policy %I on %s, so that it does not apply to %I.', polname, need.relation, need.role)
            from pg_policy
            where polrelid = need.relation and not polpermissive and need.role not in (writer, consumer)
                and exists (select from unnest(polroles) as named where named = 0 or pg_has_role(need.role, named, 'usage'))
        );
    end loop;

    if failed is not null then
        raise insufficient_privilege using
            message = format('nothing was changed, because role %I cannot %s', current_user, array_to_string(failed, '; ')),
            hint = 'Run the script as a superuser, or let the owners of these objects run those statements.';
    end if;
    execute leave_owners;
    perform set_config('outboxd.roles_policies', array_to_string(missing_policies, e'\n'), true);
end
$roles$;

-- The roles are committed even if they lack policies, because a policy can only name a role that exists.
select current_setting('outboxd.roles_policies') as policies \gset
commit;

begin;
set local outboxd.roles_policies = :'policies';
do $policies$
begin
    if current_setting('outboxd.roles_policies') <> '' then
        raise insufficient_privilege using
            message = 'the privileges are granted, but under row security the roles need other policies too',
            detail = e'Make these changes as the tables'' owner, and run this script again:\n'
                || current_setting('outboxd.roles_policies'),
            hint = 'An insert with RETURNING needs a policy for select too. '
                'The condition true admits every member of the role, so such an open policy must go before one for tenants can work. '
                'The condition false leaves that to your other policies, so write true if the role''s members have none.';
    end if;
end
$policies$;
commit;
\echo the roles have their privileges
