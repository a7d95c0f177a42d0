-- This function marks an event as SKIPPED in the transaction of its caller, as outboxd skip does. It returns true if no
-- relay will send the event from now on. If a relay is sending the event, the function waits for the outcome.
-- The event's last_error gets a mark, also if the event is SKIPPED or EXPIRED already, so that outboxd retry leaves it.
-- It runs as the table's owner, so that its caller needs no UPDATE. Sequential scans are off, because a session keeps
-- the plans that it has made while the table was empty.
create or replace function {function}(event_id text) returns boolean
language plpgsql volatile security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $body$
#variable_conflict use_variable
declare
    outbox constant regclass := $name${table}$name$;
    caller constant name := coalesce(nullif(current_setting('role'), 'none'), session_user);
    mark constant text := 'cancelled by the application';
    obstacle text;
    is_partitioned boolean;
    usual_path text;
    error_max integer;
    event record;
    is_marked boolean;
    new_error text;
    is_cancelled boolean;
begin
    -- An event that a policy hides from the owner would look unknown.
    if row_security_active(outbox) then
        raise insufficient_privilege using message = concat(
            'no event can be cancelled, because row security applies to the owner of this function on table ', outbox
        );
    end if;
    select
        case
            -- EXECUTE alone is not enough, because a dump without privileges gives it to PUBLIC again.
            when not has_any_column_privilege(caller, outbox, 'insert') then 'it may not insert into table '
            when relrowsecurity and not pg_has_role(caller, relowner, 'usage')
                and not (select rolbypassrls from pg_roles where rolname = caller)
                then 'that would bypass the row security of table '
        end,
        relkind = 'p',
        concat('pg_catalog, ', relnamespace::regnamespace, ', public, pg_temp'),
        least(nullif(greatest(atttypmod, typtypmod), -1) - 4, 1000)
    into obstacle, is_partitioned, usual_path, error_max
    from pg_class
    join pg_attribute on attrelid = pg_class.oid and attname = 'last_error'
    join pg_type on pg_type.oid = atttypid
    where pg_class.oid = outbox;
    -- A role that may not execute this function has come through a SECURITY DEFINER function of the application, which
    -- decides for itself who may cancel. The catalog is searched for this text, because a function cannot ask for its own name.
    if obstacle is not null then
        if (
            select bool_or(has_function_privilege(caller, oid, 'execute'))
            from pg_proc
            where prosecdef and strpos(prosrc, ' may not cancel events, because ') > 0 and strpos(prosrc, $name${table}$name$) > 0
        ) is not false then
            raise insufficient_privilege using
                message = concat('role ', caller, ' may not cancel events, because ', obstacle, outbox),
                hint = 'To cancel for such a role, call this function in a SECURITY DEFINER function of your own. The role itself must then lack the privilege to execute this one.';
        end if;
    end if;

    -- Each statement leaves out the PUBLISHED rows, so that it locks none of their partitions.
    -- A row that is published moves to another partition, which fails the statement that waits for its lock. The next
    -- statement no longer finds the row, unless the transaction keeps its first snapshot.
    if is_partitioned and current_setting('transaction_isolation') like 'read %' then
        for attempt in 1..10 loop
            begin
                perform from {table} as stored
                where stored.event_id = event_id::varchar and status <> 'PUBLISHED'
                for no key update;
                exit;
            exception when serialization_failure then
                null;
            end;
        end loop;
    end if;

    -- A table without a unique index may have several rows for one event.
    for event in
        select
            tableoid, ctid, status, available_at, last_retried_at,
            concat(mark, '; was: ' || last_error) as error,
            starts_with(concat(last_error) collate "C", left(mark, error_max)) as has_mark,
            status::text = 'WAITING' and available_at > statement_timestamp() and coalesce(fail_count, 0) = 0
                and (octet_length(last_error) > 0 and last_retried_at between '1971-01-01' and available_at) is not true
                as awaits_schedule
        from {table} as stored
        where stored.event_id = event_id::varchar and status <> 'PUBLISHED'
        for no key update
    loop
        is_marked := event.status::text in ('SKIPPED', 'EXPIRED') and event.has_mark;
        if event.status::text in ('WAITING', 'FAILED', 'DEAD') then
            event.status := 'SKIPPED';
            -- The retention counts from the time of the skip. A retry needs the schedule, so that time must not replace it.
            if event.awaits_schedule then
                event.last_retried_at := clock_timestamp();
            else
                event.available_at := clock_timestamp();
            end if;
        end if;
        if event.status::text in ('SKIPPED', 'EXPIRED') and not is_marked then
            new_error := left(event.error, error_max);
            -- In a SQL_ASCII database, left() counts bytes, and so may have split a character.
            if new_error <> event.error and getdatabaseencoding() = 'SQL_ASCII' then
                new_error := regexp_replace(new_error collate "C", '[^ -~]+$', '');
            end if;

            -- The update runs the table's own triggers, which may leave the schema out of a name. So it gets this search
            -- path, and uses no function or operator that another could take the place of.
            perform set_config('search_path', usual_path, true);
            update {table}
            set status = event.status, available_at = event.available_at, last_retried_at = event.last_retried_at, last_error = new_error
            where tableoid = event.tableoid and ctid = event.ctid and status operator(pg_catalog.<>) 'PUBLISHED'
            returning status into event.status;
            set local search_path = pg_catalog, pg_temp;
        end if;
        is_cancelled := coalesce(is_cancelled, true) and coalesce(event.status::text in ('SKIPPED', 'EXPIRED'), false);
    end loop;
    return coalesce(is_cancelled, false);
end
$body$;
