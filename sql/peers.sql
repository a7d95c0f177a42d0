-- The statement by which the relays of one table see each other.

-- name: meet
-- Compares some facts about this relay, such as which broker it uses, with those that other relays announce. Then
-- announces that this relay works, or that it stands by.
-- Returns a row for each other relay's session. Each row also says whether this relay may work, and whether this session
-- reaches the server without a pooler. If there is no other session, the result is one row with only those two values.
-- If the application_name of `has_no_pooler` is null, the statement announces nothing.
-- $table text: the table's quoted name
-- $facts text[]: up to six facts
-- $may_work bool
-- $obstacles int4[]: the values of `likeness` with which a working relay keeps this one from working
-- $interval_s int4: this relay's poll interval
-- $worked_s int4: how long this relay has worked
-- $waited_s int4: how long this relay has stood by, or null if it should not announce that
--
-- Locks: a shared advisory lock for each announced value, without waiting, until the session ends. Every role can read
-- the locks in pg_locks. The first key is a hash of the table and of the value's place. The last release of outboxd reads the
-- same places. The second key is this:
--   1 to 6  the hash of a fact, of which the first is the relay's id. Stage 1 announces no sixth fact
--   7       the poll interval, in seconds
--   8       the time since which the relay has worked, in seconds since 1970 by the server's clock
--   9       the time since which it has stood by. A relay that stands by announces only this and its id, and so blocks nobody
-- Behind a pooler the locks would outlive the relay, so none is taken.
--
-- A relay that may meet an obstacle first takes an exclusive advisory lock, until the statement ends. So of two relays
-- that start together, the second reads pg_locks after the first has announced itself.
with session as materialized (
    select to_regclass($table)::oid as outbox, floor(extract(epoch from now()))::int8 as now_s, {has_no_pooler} as is_direct
), turn as materialized (
    select count(pg_advisory_xact_lock(hashtext('outboxd relays'), outbox::int4))
    from session
    where is_direct and cardinality($obstacles) > 0
), places as materialized (
    select place, hashtext('outboxd relay ' || outbox || ' ' || place) as key, case place
        when 7 then $interval_s
        when 8 then (now_s - $worked_s)::oid::int4
        when 9 then (now_s - $waited_s)::oid::int4
        else hashtext(($facts)[place])
    end as value
    from session, generate_series(1, 9) as place
), others as materialized (
    select
        pid,
        count(distinct place) filter (where place not in (6, 9)) = 7 as is_working,
        -- Bits 0 to 4 say which of the first five facts are equal. Bit 5 says that there is a sixth, and bit 6 that it differs.
        bit_or(case
            when place <= 6 and objid = value::oid then 1 << (place - 1)
            when place = 6 then (1 << 5) + (1 << 6)
            else 0
        end) as likeness,
        bool_or(objid = value::oid) filter (where place = 6) as same_routes,
        min(objid::int8) filter (where place = 1) as relay,
        min(objid::int8) filter (where place = 6) as routes,
        min(objid::int8) filter (where place = 7) as interval_s,
        min(objid::int8) filter (where place = 8) as working_since,
        min(objid::int8) filter (where place = 9) as waiting_since
    from pg_locks join places on classid = key::oid
    where locktype = 'advisory' and objsubid = 2 and pid <> pg_backend_pid()
        and database = (select oid from pg_database where datname = current_database())
        -- The server evaluates this condition before it reads pg_locks.
        and (select count from turn) >= 0
    group by pid
), verdict as materialized (
    select $may_work and count(*) filter (where is_working and likeness = any($obstacles)) = 0 as works from others
), shown as materialized (
    select count(pg_try_advisory_lock_shared(key, value))
    from places, session, verdict
    where is_direct and (works = (place < 9) or place = 1 and $waited_s is not null)
), kept_alive as materialized (
    -- Without keepalives, the locks of a machine that has vanished would keep another relay waiting for hours.
    select count(set_config('tcp_keepalives_' || name, value, false))
    from session, (values ('idle', '10'), ('interval', '5'), ('count', '3')) as settings (name, value)
    where is_direct
)
select
    works, is_direct, concat('session ', pid, ' of ' || usename, ' from ' || host(client_addr)) as who,
    pid, relay, host(client_addr) as address,
    is_working, likeness, same_routes, routes, interval_s, now_s - working_since as worked_s, now_s - waiting_since as waited_s
from session cross join verdict cross join shown cross join kept_alive
    left join others on true
    left join pg_stat_activity using (pid)
-- The counts are used here, because the server would not compute them otherwise.
where shown.count + kept_alive.count >= 0
order by pid
limit 1000
