-- This script creates the roles of an outbox, and grants each what its work needs. It also creates the table in which a replay
-- records its progress. Run it as a superuser in the outbox's database, after `outboxd init`:
--
--   psql URL -v table=event_outbox -f roles.sql
--
-- Write the table's name as in SQL, with its schema if necessary. The roles get no password, so give one to each that logs in.
-- The script can be run again. In a consumer's own database, it grants only the privileges on the inbox.
-- Each run takes the privilege to cancel events from PUBLIC and from the visitors of a web API, such as `authenticated`.

\set ON_ERROR_STOP on
\if :{?table}
\else
    \set table event_outbox
\endif
\set QUIET on

begin;
set local client_min_messages = warning;
set local outboxd.roles_table = :'table';

do $roles$
declare
    outbox constant regclass := to_regclass(current_setting('outboxd.roles_table'));
    inbox constant regclass := to_regclass('event_inbox');
    everybody constant text := 'outbox_relay, outbox_oncall, outbox_purger, outbox_writer';
    -- Default privileges, such as Supabase's, can open a new table or function to the visitors of a web API.
    visitors constant text := (
        select concat_ws(', ', 'public', string_agg(rolname, ', '))
        from pg_roles
        where rolname in ('anon', 'anonymous', 'web_anon', 'authenticated')
    );
    ours record;
    replays text;
    name text;
begin
    if outbox is null and (inbox is null or current_setting('outboxd.roles_table') <> 'event_outbox') then
        raise undefined_table using message = format(
            'database %s has no table %s: check both names, or run outboxd init first',
            current_database(), current_setting('outboxd.roles_table')
        );
    end if;
    foreach name in array string_to_array(everybody || ', outbox_consumer', ', ') loop
        if to_regrole(name) is null then
            execute format('create role %I login', name);
        end if;
    end loop;

    -- A consumer records the events that it has handled, and an audit reads those records.
    if inbox is not null then
        execute format(
            'grant usage on schema %s to outbox_consumer, outbox_relay, outbox_oncall',
            (select relnamespace::regnamespace from pg_class where oid = inbox)
        );
        grant select, insert, delete, update (received_at) on event_inbox to outbox_consumer;
        grant select, insert, update on event_inbox_purged to outbox_consumer;
        grant select on event_inbox, event_inbox_purged to outbox_relay, outbox_oncall;
    end if;
    if outbox is null then
        return;
    end if;

    select relname, nspname, relrowsecurity, relowner::regrole as owner into ours
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where pg_class.oid = outbox;
    execute format('grant usage on schema %I to %s', ours.nspname, everybody);

    -- The relay records the outcome of each event. The people on call change the same columns when they retry or skip one.
    execute format(
        'grant select, update (status, fail_count, available_at, expired_at, last_retried_at, published_at, last_error) '
        'on %s to outbox_relay, outbox_oncall', outbox
    );
    -- The relay erases the payloads of secret events.
    execute format('grant update (payload, headers) on %s to outbox_relay', outbox);
    -- A purge deletes old events. Locking a row needs the privilege to update it. With `retention`, the relay purges too.
    execute format('grant select, delete, update (last_error) on %s to outbox_purger', outbox);
    grant outbox_purger to outbox_relay;

    -- The application appends and cancels events. An ORM's insert also reads the ids.
    execute format('grant insert, select (id, event_id) on %s to outbox_writer', outbox);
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
            -- The function refuses a role to which row security applies. Such a role cancels through a SECURITY DEFINER
            -- function of the application, and must then lack this privilege. Grant it yourself to a role with BYPASSRLS.
            continue when ours.relrowsecurity;
        end if;
        execute format('grant execute on function %s to outbox_writer', name);
    end loop;

    -- `outboxd check` reads the sequence of the row ids, and an insert into a serial column draws from it.
    name := pg_get_serial_sequence(outbox::text, 'id');
    if name is not null then
        execute format('grant select on sequence %s to outbox_relay, outbox_oncall', name);
        execute format('grant usage on sequence %s to outbox_writer', name);
    end if;

    -- outboxd cuts the table's name too, because PostgreSQL allows a name only 63 bytes.
    name := ours.relname;
    while octet_length(name) > 55 loop
        name := left(name, -1);
    end loop;
    replays := format('%I.%I', ours.nspname, name || '_replays');
    if to_regclass(replays) is null then
        execute format($sql$
            create table if not exists %s (
                vhost     text        not null,
                queue     text        not null,
                selection text        not null, -- a hash of what the replay was asked to send
                began_at  timestamptz not null,
                after_id  bigint,               -- done up to this row
                last_id   bigint      not null, -- ends with this row
                refused   bigint      not null,
                held_back bigint      not null,
                held_keys text[]      not null, -- the ordering keys of refused events
                primary key (vhost, queue, selection)
            )
        $sql$, replays);
        execute format('alter table %s owner to %s', replays, ours.owner);
        execute format('revoke all on %s from %s', replays, visitors);
    end if;
    execute format('grant select, insert, update, delete on %s to outbox_relay, outbox_oncall', replays);

    begin
        grant pg_read_all_stats to outbox_oncall;
    exception when insufficient_privilege then
        raise warning 'outbox_oncall did not get pg_read_all_stats, so outboxd status shows it less about long transactions';
    end;
end
$roles$;

commit;
\echo the roles have their privileges
