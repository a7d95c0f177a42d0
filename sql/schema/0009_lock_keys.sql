-- Locks ordering keys until the transaction ends. Events that are written afterwards get their ids in the order of commits.
-- The keys are locked in byte order, so two transactions that make one call each cannot deadlock. Nulls are ignored.
-- Each lock is an advisory one, on a hash of the table and the key. Applied again, it replaces itself.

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
