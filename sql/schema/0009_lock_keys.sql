-- This function takes an advisory lock on each ordering key until the transaction ends, so that the events of a key get
-- their ids in the order of their commits. It sorts the keys, so that two calls cannot deadlock, and ignores nulls.
create or replace function {function}(ordering_keys text[]) returns void
language plpgsql volatile security invoker
as $body$
declare
    outbox constant regclass := $name${table}$name$;
    ordering_key text;
begin
    for ordering_key in select distinct given collate "C" from unnest(ordering_keys) as given order by 1 loop
        perform pg_advisory_xact_lock(hashtextextended(ordering_key collate "C", outbox::oid::bigint));
    end loop;
end
$body$;
