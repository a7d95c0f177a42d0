-- This function runs at the commit of a transaction that has written events with an ordering key. If another transaction
-- has meanwhile committed an event of such a key with a higher id, this transaction's events of that key get new ids, in
-- their order. The function waits for no other writer. If an event cannot get a new id although an unfinished one has
-- overtaken it, the commit fails with SQLSTATE 40001. At any other fault, the function warns, and the commit goes on.
-- It runs as the table's owner, so that a writer needs only INSERT. Its settings let one plan serve every size of the table.
create or replace function {function}() returns trigger
language plpgsql volatile security definer
set search_path = pg_catalog, pg_temp
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set jit = off
as $body$
#variable_conflict use_variable
declare
    root constant oid := coalesce(pg_partition_root(tg_relid), tg_relid);
    -- The call for a transaction's first event deals with all its events. This setting has the last id that is dealt with.
    done constant text := 'outboxd.ordered_' || root;
    drawn bigint;
    -- This variable says why an overtaken event could not get a new id.
    obstacle text;
begin
    declare
        -- outboxd finds the name of the table after this assignment.
        outbox regclass := null;
        first_id bigint;
        last_id bigint;
        ids regclass;
        own_xid constant xid8 := pg_current_xact_id();
        -- These arrays have the table and the place of each event that needs a new id.
        late_tables oid[];
        late_places tid[];
        -- With partitions, events get new ids before anything has shown that they are overtaken.
        is_overtaken boolean;
        cached_ids bigint;
        event record;
        usual_path text;
        new_id bigint;
    begin
        -- This can fail, and the handler below does not cover a declaration.
        outbox := to_regclass($name${table}$name$);
        -- Any role can attach this function to a table of its own, so that is tested before anything reads the row.
        if outbox is null or outbox not in (root, tg_relid) then
            return null;
        end if;
        -- A cast of the column could call a function of the table's owner, which may no longer be this function's owner.
        first_id := concat(new.id);
        -- At a stricter level, the transaction sees only commits from before its inserts, and those have lower ids.
        if first_id <= nullif(current_setting(done, true), '')::bigint
            or current_setting('transaction_isolation') not like 'read %'
        then
            return null;
        end if;

        -- The trigger names the sequence if the column does not own it.
        ids := coalesce(tg_argv[0], pg_get_serial_sequence($name${table}$name$, 'id'));
        last_id := pg_sequence_last_value(ids);
        if last_id = first_id then
            return null;
        end if;
        drawn := currval(ids);
        -- The row has brought its id, or a retry has moved it here from another partition.
        if first_id > drawn or concat(new.last_error) <> '' then
            return null;
        end if;
        -- The updates run the table's own triggers, which may leave the schema out of a name. So the updates get this search
        -- path, and name the schema of each function and operator that another could take the place of.
        select concat('pg_catalog, ', relnamespace::regnamespace, ', public, pg_temp') into usual_path
        from pg_class
        where oid = outbox and pg_get_userbyid(relowner) = current_user;
        if not found then
            raise exception 'the table and the function of its trigger have different owners';
        end if;

        -- A visible row whose writer is still in progress is our own, also if a savepoint has written it.
        if tg_relid <> outbox then
            -- The other event may be in a partition of published events. A search of those would be slow, and would wait
            -- behind the drop of one. So all of the transaction's events with a key get new ids.
            select array_agg(tableoid), array_agg(ctid) into late_tables, late_places
            from (
                select tableoid, ctid
                from {table}
                where id between first_id and last_id and status in ('WAITING', 'FAILED') and concat(ordering_key) <> ''
                    and case
                        when age(xmin) > age(own_xid::xid) then false
                        else pg_xact_status((own_xid::text::bigint + age(own_xid::xid) - age(xmin))::text::xid8) = 'in progress'
                    end
                order by id
            ) as own;
        elsif first_id = drawn then
            -- Most transactions have one event, and so need only this cheaper query. No index can serve a test of concat(),
            -- so the server takes the index on id, whatever its statistics say.
            perform from only {table}
            where id > first_id and id <= last_id and concat(ordering_key) = concat(new.ordering_key)
            order by id
            limit 1;
            if not found then
                return null;
            end if;
            select array_agg(ctid) into late_places from only {table} where id = first_id and rtrim(concat(status)) = 'WAITING';
        else
            select array_agg(ctid order by id) into late_places
            from (
                select *, min(id) filter (where is_own) over same < max(id) filter (where not is_own) over same as is_late
                from (
                    select ctid, id, rtrim(concat(status)) as status, concat(ordering_key) collate "C" as key, case
                        when age(xmin) > age(own_xid::xid) then false
                        else pg_xact_status((own_xid::text::bigint + age(own_xid::xid) - age(xmin))::text::xid8) = 'in progress'
                    end as is_own
                    from only {table}
                    where id between first_id and last_id and concat(ordering_key) <> ''
                    order by id
                ) as later
                window same as (partition by key)
            ) as judged
            where is_own and is_late and status = 'WAITING';
        end if;

        is_overtaken := late_tables is null;
        while late_places is not null loop
            begin
                -- Such a foreign key could fail the commit later, or lose its reference.
                if exists (
                    select
                    from pg_trigger
                    join pg_constraint on pg_constraint.oid = tgconstraint
                    join pg_attribute on attrelid = confrelid and attnum = any(confkey)
                    where tgrelid = outbox and confrelid = outbox and attname = 'id' and confupdtype <> 'c'
                ) then
                    raise exception 'a foreign key refers to the column id without ON UPDATE CASCADE';
                end if;
                -- The ids that this session has cached may all be too low. Using them up leaves a gap, so it needs a reason.
                select seqcache into cached_ids from pg_sequence where seqrelid = ids;
                if is_overtaken and cached_ids > 1 then
                    for n in 1..cached_ids loop
                        exit when nextval(ids) > last_id;
                    end loop;
                end if;
                for event in select * from unnest(late_tables, late_places) as late (relation, place) loop
                    perform set_config('search_path', usual_path, true);
                    if event.relation is null then
                        update only {table} set id = default where ctid = event.place returning pg_catalog.concat(id) into new_id;
                    else
                        update {table} set id = default
                        where tableoid = event.relation and ctid = event.place and status operator(pg_catalog.<>) 'PUBLISHED'
                        returning pg_catalog.concat(id) into new_id;
                    end if;
                    if new_id is null or new_id <= last_id then
                        set local search_path = pg_catalog, pg_temp;
                        raise exception using message = case
                            when (select seqincrement < 0 from pg_sequence where seqrelid = ids) then 'the sequence of the ids counts down'
                            else 'a trigger or a policy of the table has kept the old id'
                        end;
                    end if;
                end loop;
                set local search_path = pg_catalog, pg_temp;
                obstacle := null;
                exit;
            exception when others then
                obstacle := sqlerrm;
            end;

            -- A finished event has left before ours, or never leaves, whatever its id is. So only an unfinished one makes
            -- the obstacle matter.
            perform
            from (
                select id, concat(ordering_key) collate "C" as key,
                    (tableoid, ctid) in (
                        select coalesce(relation, outbox), place from unnest(late_tables, late_places) as late (relation, place)
                    ) as is_late,
                    case
                        when age(xmin) > age(own_xid::xid) then false
                        else pg_xact_status((own_xid::text::bigint + age(own_xid::xid) - age(xmin))::text::xid8) = 'in progress'
                    end as is_own
                from {table}
                where id between first_id and last_id and status in ('WAITING', 'FAILED', 'DEAD')
                order by id
            ) as later
            group by key
            having min(id) filter (where is_late) < max(id) filter (where not is_own);
            if not found then
                obstacle := null;
            end if;
            exit when obstacle is null or is_overtaken;
            is_overtaken := true;
        end loop;
        drawn := currval(ids);
    exception
        -- This session has drawn no id, so the rows have brought their own, as in a restore. They keep them.
        when object_not_in_prerequisite_state then
            null;
        when others then
            raise warning 'outboxd: the events of this transaction may be out of order: %', sqlerrm
                using hint = 'Run outboxd check.';
    end;
    if obstacle is not null then
        raise serialization_failure using message = concat(
            'outboxd: another transaction has overtaken an event of this one, and the event cannot get a new id: ', obstacle,
            '; run outboxd check, and let the transaction change or lock its row before it appends'
        );
    end if;
    perform set_config(done, drawn::text, true);
    return null;
end
$body$;
