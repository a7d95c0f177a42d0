-- Outside a transaction, validating the CHECK on ordering_key blocks neither readers nor writers.
do $do$
begin
    if exists (
        select from pg_constraint
        where conrelid = to_regclass({table_name})
            and conname = 'event_outbox_ordering_key_fits_an_index'
            and not convalidated
    ) then
        alter table {table} validate constraint event_outbox_ordering_key_fits_an_index;
    end if;
end
$do$;
