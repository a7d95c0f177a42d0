-- This trigger notifies listening relays when an insert commits. NOTIFY holds a server-wide lock during the commit, and a
-- transaction that has notified cannot be prepared for a two-phase commit.
create or replace function {notify}() returns trigger
language plpgsql
as $body$
begin
    perform pg_catalog.pg_notify('outboxd_' || tg_relid, '');
    return null;
end
$body$;

create or replace trigger {trigger}
    after insert on {table}
    for each statement execute function {notify}();
