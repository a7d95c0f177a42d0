-- A row with a reason stands for an event that a person has given up for the consumer. The test comes first, because
-- ALTER TABLE would lock the inbox, and need its owner, even if the column exists.
do $do$
begin
    if not exists (
        select from pg_attribute where attrelid = to_regclass('event_inbox') and attname = 'skip_reason' and not attisdropped
    ) then
        alter table event_inbox add column if not exists skip_reason text;
    end if;
end
$do$;
