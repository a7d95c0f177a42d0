-- What `init` runs besides the files of `schema/`.

-- name: begin
-- Prepares init's session. Writers that queue behind its wait for a lock wait a second at most. The role's other limits
-- must not end an index build; transaction_timeout exists from PostgreSQL 17 on.
set lock_timeout = '1s';
set default_transaction_read_only = off;
set default_transaction_isolation = 'read committed';
set statement_timeout = 0;
set jit = off;
select set_config('transaction_timeout', '0', false) where current_setting('transaction_timeout', true) is not null

-- name: lock
-- Takes the lock that lets one `init` work at a time, if it is free. It ends with the session.
-- Asked for again and again rather than waited for: a session that waits holds a snapshot, and building an index
-- concurrently waits for all snapshots, so two inits would wait for each other.
-- $table text: its quoted name
select pg_try_advisory_lock(hashtextextended('outboxd init ' || $table, 0))

-- name: wait_long
-- For a validation and for concurrent index builds: no reader or writer queues behind their waits. A build waits for every
-- older snapshot in the database, and a timeout leaves an invalid index.
select set_config('lock_timeout', '1h', false), pg_backend_pid() as pid

-- name: blockers
-- The transactions that a session waits for, or those that hold a lock on a table or its partitions.
-- Every role may read this much.
-- $pid int4: the session, or null
select distinct
    virtualtransaction,
    concat(
        coalesce('session ' || pid, 'a prepared transaction'), ' of ' || usename, ' (' || nullif(application_name, '') || ')'
    ) as who
from pg_locks
left join pg_stat_activity using (pid)
-- An index build also waits for the snapshot of this very query.
where granted and pid is distinct from pg_backend_pid() and (
    coalesce(pid, 0) in (select unnest(pg_blocking_pids($pid)))
    or relation in (select relid from {tree})
        and database = (select oid from pg_database where datname = current_database())
)

-- name: schema_create
-- Creates the schema that the table is to live in.
create schema if not exists {schema};

-- name: in_schema
-- Fills in the table's schema, so that the function below works under any search path.
do {outer}
begin
execute format({inner}
{statement}{inner}, (
    select '"' || replace(nspname, '"', '""') || '"'
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where pg_class.oid = to_regclass({table_name})
));
end
{outer};

-- name: untuned
-- Runs a statement on the table, or on each partition that stores rows, unless it has autovacuum parameters already.
do $do$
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
$do$;

-- name: index_drop
-- Makes room for a new index where a concurrent build was interrupted and left an unusable one.
-- Cannot run in a transaction. Locks: none that keep readers or writers out.
drop index concurrently if exists {index}
