-- This script creates the roles of an outbox, and grants each what its work needs.
-- Run it as a superuser or an administrator in the outbox's database, after `outboxd init`:
--
--   psql URL -v table=event_outbox -f roles.sql
--
-- Write the table's name as in SQL, with its schema if necessary. The roles get no password, so give one to each that logs in.
-- Roles belong to the whole server, so a second database needs `-v prefix=staging_outbox`, which replaces `outbox` in their names.
-- A consumer's own database takes the prefix of its outbox. There the script grants only the privileges on the inbox.
-- The script can be run again.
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
-- A change of a policy locks its table, and the application's statements queue behind the wait for that lock.
set local lock_timeout = '2s';
set local outboxd.roles_table = :'table';
set local outboxd.roles_prefix = :'prefix';
set local outboxd.roles_has_prefix = :'has_prefix';

do $roles$
declare
    outbox constant regclass := to_regclass(current_setting('outboxd.roles_table'));
    inbox constant regclass := to_regclass('event_inbox');
    inbox_purged constant regclass := to_regclass('event_inbox_purged');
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
    -- PostgreSQL only warns of a grant or a revoke that it does not make. So each is tested, and noted here if it has failed.
    failed text[];
    shut_out text[];
    joined text[] := '{}';
    used record;
    ours record;
    need record;
    policies record;
    replays text;
    name text;
begin
    if outbox is null and (inbox is null or current_setting('outboxd.roles_table') <> 'event_outbox') then
        raise undefined_table using message = format(
            'database %s has no table %s: check both names, or run outboxd init first',
            current_database(), current_setting('outboxd.roles_table')
        );
    end if;
    -- Such names need no quotes, and fit into the name of a policy.
    if prefix !~ '^[a-z_][a-z0-9_]{0,39}$' then
        raise invalid_name using message = format(
            'the prefix "%s" must have 1 to 40 lower-case letters, digits or underscores, and not begin with a digit', prefix
        );
    end if;

    -- A login can use the privileges of its roles in every database of the server. Only an outbox grants the purger any.
    -- The writer would prove less, because an application's migrations grant it privileges in every database.
    select
        string_agg(distinct datname, ', ') filter (where datname <> current_database()) as other_databases,
        bool_and(datname <> current_database()) as only_elsewhere,
        bool_and(datname <> current_database()) filter (where rolname = purger) as outbox_is_elsewhere
    into used
    from pg_shdepend
    join pg_database on pg_database.oid = dbid
    join pg_roles on pg_roles.oid = refobjid
    where rolname = any(everybody) and deptype in ('a', 'o'); -- The role has a privilege on an object, or owns it.
    if outbox is not null and used.outbox_is_elsewhere then
        raise duplicate_object using
            message = format('the roles %s_* belong to another outbox, and have privileges in database %s', prefix, used.other_databases),
            hint = 'Give this outbox roles of its own, with another prefix, such as -v prefix=staging_outbox. '
                'If it is that outbox in a new database, or must share its roles, see the special cases in docs/privileges.md.';
    end if;
    if used.only_elsewhere and not current_setting('outboxd.roles_has_prefix')::boolean then
        raise duplicate_object using
            message = format('the roles outbox_* have privileges in database %s, so this database needs a prefix', used.other_databases),
            hint = 'For an outbox and its consumer, add -v prefix=outbox. For another outbox or its consumer, add that outbox''s prefix.';
    end if;

    -- An administrator who is no superuser grants as a member of the tables' owner. The membership ends before the commit,
    -- because on RDS a member of a role with rds_iam can no longer log in with a password.
    for name in select distinct pg_get_userbyid(relowner) from pg_class where oid in (outbox, inbox) loop
        continue when pg_has_role(name, 'usage');
        begin
            execute format('grant %I to current_user', name);
        exception when insufficient_privilege then
            null;
        end;
        if not pg_has_role(name, 'usage') then
            raise insufficient_privilege using
                message = format('role %I cannot get the privileges of role %I, which owns the tables', current_user, name),
                hint = format('Run the script as a superuser, or as the administrator who has created role %I.', name);
        end if;
        joined := joined || name;
    end loop;

    foreach name in array everybody loop
        if to_regrole(name) is null then
            execute format('create role %I login', name);
        end if;
    end loop;

    if outbox is not null then
        select relname, nspname, relrowsecurity, relowner::regrole as owner into ours
        from pg_class
        join pg_namespace on pg_namespace.oid = relnamespace
        where pg_class.oid = outbox;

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
            join pg_proc on pronamespace = quote_ident(ours.nspname)::regnamespace and proname::text = case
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
        -- A column's own sequence has the table's owner, so these grants need no test.
        name := pg_get_serial_sequence(outbox::text, 'id');
        if name is not null then
            execute format('grant select on sequence %s to %I, %I', name, relay, oncall);
            execute format('grant usage on sequence %s to %I', name, writer);
        end if;

        -- outboxd cuts the table's name too, because PostgreSQL allows a name only 63 bytes.
        name := ours.relname;
        while octet_length(name) > 55 loop
            name := left(name, -1);
        end loop;
        replays := format('%I.%I', ours.nspname, name || '_replays');
        if to_regclass(replays) is null then
            raise warning 'the roles cannot replay events, because table %_replays does not exist', name
                using hint = 'Run outboxd init, and then this script again.';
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
        select
            relation, role, privileges, relnamespace as schema, relrowsecurity, 'outboxd_roles_' || role as policy,
            array(select command from unnest('{select,insert,update,delete}'::text[]) as command where privileges ~ command) as commands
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
                (to_regclass(replays), array[relay, oncall], 'select, insert, update, delete'),
                -- A consumer records the events that it has handled, and an audit reads those records.
                (inbox, array[consumer], 'select, insert, delete, update (received_at)'),
                (inbox_purged, array[consumer], 'select, insert, update'),
                (inbox, array[relay, oncall], 'select'),
                (inbox_purged, array[relay, oncall], 'select')
        ) as needs (relation, roles, privileges)
        cross join unnest(roles) as role
        join pg_class on pg_class.oid = relation
    loop
        if has_schema_privilege(need.schema, 'usage with grant option') then
            execute format('grant usage on schema %s to %I', need.schema::regnamespace, need.role);
        elsif not has_schema_privilege(need.role, need.schema, 'usage') then
            failed := failed || format('grant usage on schema %s to %I', need.schema::regnamespace, need.role);
        end if;
        execute format('grant %s on %s to %I', need.privileges, need.relation, need.role);
        if not (
            select bool_and(case command
                when 'delete' then has_table_privilege(need.role, need.relation, command)
                else has_any_column_privilege(need.role, need.relation, command)
            end)
            from unnest(need.commands) as command
        ) then
            failed := failed || format('grant %s on %s to %I', need.privileges, need.relation, need.role);
        end if;
        continue when not need.relrowsecurity;

        -- Under row security, a role needs a policy too.
        with policy as (
            select *, polname ^@ 'outboxd_roles_' and (is_open or pg_get_expr(polqual, polrelid) ~ 'pg_policy') as is_scripts
            from pg_policy
            cross join lateral (
                select polpermissive and polwithcheck is null and pg_get_expr(polqual, polrelid) is not distinct from 'true' as is_open
            ) as judged
            where polrelid = need.relation
        )
        select
            -- A policy that `outboxd check` has advised is no more the user's than the script's are.
            exists (select from policy where polpermissive and not is_scripts and not (is_open and polname ^@ 'outboxd')) as has_users,
            -- A restrictive policy can hide rows from the roles that work on all events, whatever else admits them.
            need.role not in (writer, consumer) and not (select rolbypassrls from pg_roles where rolname = need.role)
                and exists (
                    select
                    from policy, unnest(polroles) as named
                    where not polpermissive and pg_get_expr(polqual, polrelid) <> 'true'
                        -- The relay deletes from the outbox as a member of the purger.
                        and (polcmd <> 'd' or 'delete' = any(need.commands) or need.role = relay and 'update' = any(need.commands))
                        and (polcmd <> 'w' or 'update' = any(need.commands))
                        and (named = 0 or pg_has_role(need.role, named, 'usage'))
                ) as restrict_role,
            exists (select from policy where is_scripts and polname = need.policy) as has_scripts,
            case
                when (select rolbypassrls from pg_roles where rolname = need.role) then true
                -- Tenants use these two roles as members, so the policy of any member serves. A refused insert is an error.
                when need.role in (writer, consumer) then exists (
                    select
                    from policy, unnest(polroles) as named, pg_roles as member
                    where polpermissive and not is_scripts and polcmd in ('*', 'a')
                        and not member.rolsuper and pg_has_role(member.oid, need.role, 'usage')
                        and (named = 0 or pg_has_role(member.oid, named, 'usage'))
                )
                -- The other roles would just find no rows. A condition that is meant for others, such as tenants, does not serve them.
                else need.commands <@ array(
                    select command
                    from policy, unnest(polroles) as named,
                        (values ('select', 'r'), ('insert', 'a'), ('update', 'w'), ('delete', 'd')) as commands (command, letter)
                    where polpermissive and not is_scripts and polcmd::text in ('*', letter)
                        and (named = to_regrole(need.role) or is_open and (named = 0 or pg_has_role(need.role, named, 'usage')))
                )
            end as admit_role
        into policies;

        -- Policies add up, so one that allows all rows would undo the user's. It stays until the role can do without it.
        if policies.restrict_role then
            shut_out := shut_out || format('%s on %s (let your restrictive policy name only other roles)', need.role, need.relation);
        elsif not policies.has_users then
            continue when policies.has_scripts;
            -- Tenants are members of two of the roles. Such a policy shows a tenant no rows once any policy of the user's applies
            -- to it, and takes none once one applies to its inserts or updates. So the user's takes effect before this script runs again.
            execute format('create policy %I on %s to %I ', need.policy, need.relation, need.role) || case
                when need.role not in (writer, consumer) then 'using (true)'
                else format(
                    $sql$using (not exists (%1$s)) with check (not exists (%1$s and polcmd in ('*', 'a', 'w')))$sql$,
                    format($sql$
                        select
                        from pg_catalog.pg_policy, unnest(polroles) as named
                        where polrelid = %L::regclass and polpermissive and (named = 0 or pg_has_role(named, 'usage'))
                            and polname !~ '^outboxd($|_(roles|select|update|delete|check)_)' -- These are ours, or advised by us.
                    $sql$, need.relation)
                )
            end;
            raise info 'created policy % on %, which allows all rows', need.policy, need.relation;
        elsif not policies.admit_role then
            shut_out := shut_out || format('%s on %s', need.role, need.relation);
        elsif policies.has_scripts then
            execute format('drop policy %I on %s', need.policy, need.relation);
            raise info 'dropped policy % on %, so each member of % needs a policy of yours now', need.policy, need.relation, need.role;
        end if;
    end loop;

    if failed is not null then
        raise insufficient_privilege using
            message = format('nothing was changed, because role %I cannot %s', current_user, array_to_string(failed, '; ')),
            hint = 'Run the script as a superuser, or let the owners of these objects run those statements.';
    end if;
    foreach name in array joined loop
        execute format('revoke %I from current_user', name);
    end loop;
    perform set_config('outboxd.roles_shut_out', coalesce(array_to_string(shut_out, ', '), ''), true);
end
$roles$;

-- The roles are committed even if some are shut out, because a policy can only name a role that exists.
select current_setting('outboxd.roles_shut_out') as shut_out \gset
commit;

begin;
set local outboxd.roles_shut_out = :'shut_out';
do $policies$
begin
    if current_setting('outboxd.roles_shut_out') <> '' then
        raise insufficient_privilege using
            message = 'your row security policies do not admit ' || current_setting('outboxd.roles_shut_out'),
            detail = 'The privileges are granted. The script writes no policy beside yours, because it could undo them.',
            hint = 'As the tables'' owner, run "create policy NAME on TABLE to ROLE using (CONDITION)" for each. Then run this script again. '
                'The condition true allows all rows, also to every member of the role. For a role that you do not use, write false.';
    end if;
end
$policies$;
commit;
\echo the roles have their privileges
