-- Notes every change of an event, in the transaction that makes it, so that each can be judged afterwards and nothing
-- that is purged is forgotten.
create table history (
    number     bigint generated always as identity primary key,
    at         timestamptz not null default clock_timestamp(),
    event_id   text not null,
    id         bigint not null,
    operation  text not null,
    old_status text,
    new_status text,
    old_count  integer,
    new_count  integer,
    last_error text,
    who        text not null default current_setting('application_name')
);

create function note() returns trigger
language plpgsql
as $body$
declare
    operation text := tg_op;
begin
    -- The checker reads a confirm as an UPDATE to PUBLISHED, however the table records it.
    if '{table}' = 'partitioned' then
        -- A move to another partition fires as a DELETE and an INSERT.
        if tg_op = 'INSERT' and new.status = 'PUBLISHED' then
            return null;
        elsif tg_op = 'DELETE' then
            select * into new from event_outbox where id = old.id;
            operation := case when found then 'UPDATE' else tg_op end;
        end if;
    elsif '{table}' = 'deleting' and tg_op = 'DELETE' and old.status in ('WAITING', 'FAILED', 'DEAD') then
        insert into history (event_id, id, operation, old_status, new_status, old_count)
        values (old.event_id, old.id, 'UPDATE', old.status, 'PUBLISHED', old.fail_count);
    end if;
    insert into history (event_id, id, operation, old_status, new_status, old_count, new_count, last_error)
    values (
        coalesce(new.event_id, old.event_id), coalesce(new.id, old.id), operation,
        old.status, new.status, old.fail_count, new.fail_count, new.last_error
    );
    return null;
end
$body$;

create trigger note after insert or update or delete on event_outbox for each row execute function note();

-- The application's row for each key. A writer raises its version before or after it appends, and so is alone on the row
-- until the commit. The key's events have to arrive in the order of these versions.
create table chaos_key (key text primary key, version bigint not null default 0);

-- An application's own outbox, which the relays have as a source. The history of its events begins with their writer's commit.
create table chaos_source (
    id       bigint generated always as identity primary key,
    event_id text not null,
    kind     text not null,
    key      text,
    body     text not null,
    headers  text not null,
    sent     boolean not null default false
);
create index on chaos_source (id) where not sent;

create function note_source() returns trigger
language plpgsql
as $body$
begin
    insert into history (event_id, id, operation)
    values (new.event_id, new.id, case tg_op when 'INSERT' then 'PENDING' else 'DONE' end);
    return null;
end
$body$;

create trigger note after insert or update on chaos_source for each row execute function note_source();
