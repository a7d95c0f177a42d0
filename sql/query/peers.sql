-- Shows other relays what this one knows about itself, and compares that with what they show.
-- Parameters: $1 the table's quoted name, $2 the facts, $3 the application_name that the session was opened with, or
-- null to only look. Returns a row for each other session: who it is, and for each fact whether it is the same.
--
-- Locks: a shared advisory one for each fact, never waited for, until the session ends. Its first key stands for the
-- table and the fact's place, its second for the value. Every role may read pg_locks.
-- Behind a pooler the locks would outlive the relay, so none is taken. A pooler opens the server's sessions under
-- another application_name or none, and changes it with SET.
with facts as (
    select place, hashtext('outboxd relay ' || to_regclass($1)::oid || ' ' || place) as key, hashtext(fact) as value
    from unnest($2) with ordinality as given (fact, place)
), shown as materialized (
    select count(pg_try_advisory_lock_shared(key, value))
    from facts
    where exists (select from pg_settings where name = 'application_name' and source = 'client' and setting = $3::name)
), others as (
    select pid, array_agg(objid = value::oid order by place) as same
    from pg_locks join facts on classid = key::oid
    where locktype = 'advisory' and objsubid = 2 and pid <> pg_backend_pid()
        and database = (select oid from pg_database where datname = current_database())
    group by pid
)
select concat('session ', pid, ' of ' || usename, ' from ' || host(client_addr)), same
from shown left join others on true left join pg_stat_activity using (pid)
order by pid
limit 1000
