-- `outboxd init` runs these statements in addition to the files in `schema/`.

-- name: begin
-- Prepares the session of `init`. The lock timeout is one second, because the application's writers queue behind a
-- statement that waits for a lock. The role's other timeouts are disabled, so that they cannot end an index build. Only
-- PostgreSQL 17 and later have transaction_timeout.
set lock_timeout = '1s';
set default_transaction_isolation = 'read committed';
set statement_timeout = 0;
set jit = off;
select set_config('transaction_timeout', '0', false) where current_setting('transaction_timeout', true) is not null

-- name: lock
-- Tries to take the lock that lets only one `init` run at a time. The lock is held until the session ends.
-- The caller repeats this statement instead of waiting for the lock, because a waiting statement holds a snapshot. The
-- `init` that has the lock may be building an index concurrently, and would wait for that snapshot. So each of the two
-- would wait for the other.
-- $table text: the table's quoted name
select pg_try_advisory_lock(hashtextextended('outboxd init ' || $table, 0))

-- name: wait_long
-- Raises the lock timeout for validating a constraint and for concurrent index builds, whose waits block no reader or
-- writer. A build waits for every older snapshot in the database, and a timeout would leave an invalid index.
select set_config('lock_timeout', '1h', false), pg_backend_pid() as pid

-- name: wait_briefly
-- Lowers the lock timeout again, for the statements that follow in the same transaction.
set local lock_timeout = '1s'

-- name: blockers
-- Lists the transactions that block the session $pid, and those that hold a lock on the given table or its partitions.
-- The statement needs no special privilege.
-- $pid int4: the process id of the waiting session, or null
select distinct
    virtualtransaction,
    concat(
        coalesce('session ' || pid, 'a prepared transaction'), ' of ' || usename, ' (' || nullif(application_name, '') || ')'
    ) as who,
    coalesce(pid in (select pid from pg_locks where locktype = 'advisory' and not granted), false) as waits_for_advisory_lock
from pg_locks
left join pg_stat_activity using (pid)
-- Our own session is left out. An index build also waits for the snapshot of this query, so the query would otherwise
-- report itself as a blocker.
where granted and pid is distinct from pg_backend_pid() and (
    coalesce(pid, 0) in (select unnest(pg_blocking_pids($pid)))
    or relation in (select relid from {tree})
        and database = (select oid from pg_database where datname = current_database())
)

-- name: schema_create
-- Creates the schema that the table is to live in. IF NOT EXISTS alone would need the CREATE privilege on the database even
-- if the schema exists.
do {outer}
begin
if to_regnamespace({schema_name}) is null then
    create schema if not exists {schema};
end if;
end
{outer};

-- part: replays_create
-- Runs {statement}, which is a text for format(), with the name of the replays' table, if the outbox's schema lacks it. The
-- search path may lead to that of another outbox. The outbox's owner gets the table, so that it can grant the privileges on it.
-- This is PL/pgSQL for the statement `close`.
declare
    outbox record;
begin
for outbox in
    select relnamespace::regnamespace as schema, relowner::regrole as owner,
        format('%s.%I', relnamespace::regnamespace, {replays_name}) as replays
    from pg_class as found
    where oid = to_regclass({table_name})
        and not exists (select from pg_class where relname = {replays_name} and relnamespace = found.relnamespace)
loop
    is_new := true;
    execute format($sql$
{statement}$sql$, outbox.replays);
    if {may_give_to_owner outbox} then
        execute format('alter table %s owner to %s', outbox.replays, outbox.owner);
    end if;
end loop;
end;

-- name: untuned
-- Runs a statement on the table, or on each partition that stores rows, unless it has autovacuum parameters already.
do {outer}
declare
    leaf regclass;
begin
for leaf in
    select oid
    from pg_class
    where (oid = to_regclass({table_name}) or oid in (select relid from pg_partition_tree(to_regclass({table_name}))))
        and relkind = 'r'
        and coalesce(reloptions::text, '') not like '%autovacuum%'
loop
    execute format($sql$
{statement}$sql$, leaf);
end loop;
end
{outer};

-- name: index_if_small
-- Runs the statement that builds the index on published_at, unless that would block the writers for long.
do {outer}
begin
if exists (select from pg_index join pg_class on oid = indexrelid where indrelid = to_regclass({table_name}) and relname = {index_name}) then
    return;
elsif exists (select from {table} offset 100000) then
    raise warning 'the outbox is too large to get its index on published_at without blocking writers: run outboxd init';
else
    {statement}
end if;
end
{outer};

-- name: index_drop
-- Drops the invalid index that an interrupted concurrent build has left, so that the index can be built again. The
-- statement cannot run in a transaction. Locks: none that keep readers or writers out.
drop index concurrently if exists {index}
