-- These statements set a session's timeouts, and query facts about the session and its server.

-- name: begin
-- Opens a transaction for anything but a claim, with time limits. A statement that waits for another session's lock
-- fails soon, so that the relay can go on and write the outcomes of its open claims.
begin isolation level read committed;
set local lock_timeout = '2s';
{common_settings}

-- part: common_settings
-- The settings use SET LOCAL, because a transaction pooler drops or rejects session settings.
-- The time zone matters only for columns of type timestamp without time zone.
set local statement_timeout = '15s';
set local idle_in_transaction_session_timeout = '15s';
set local tcp_user_timeout = '10s';
-- With hundreds of partitions, even a catalog query has such a high estimated cost that the server would spend time on
-- JIT compilation.
set local jit = off;
set local time zone {time_zone}

-- name: no_transaction_timeout
-- Disables transaction_timeout after `begin`, on PostgreSQL 17 and later. A value set for the role or the server could
-- end the session before our own timeouts apply. Only 0 stops a timer that is already running.
set local transaction_timeout = 0

-- name: read_only
-- Makes sure that the questions which share a transaction change nothing, because nobody waits for its COMMIT.
set transaction read only

-- name: read_write
-- Lets a dry run lock rows and try its statement in a session that is read-only by default. The transaction must be rolled
-- back. This statement must run before the transaction's first query.
set transaction read write

-- name: by_index
-- Makes each query scan the index that returns its order (see indexes.sql). The settings use SET LOCAL, because a pooler
-- drops session settings.
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local enable_sort = off;
set local enable_incremental_sort = off;
-- To limit the load on the server, the metrics pause after each count for a multiple of its duration. Parallel workers
-- would shorten the count, and so the pause, without reducing the work.
set local max_parallel_workers_per_gather = 0;
-- The parameters of `operate::page` choose its index, which a database's force_generic_plan would prevent.
set local plan_cache_mode = auto

-- name: facts
-- Runs once for each new session. Returns whether the server is a standby, whether transactions are read-only by
-- default, whether commits wait for a standby, and whether the server has transaction_timeout (PostgreSQL 17 and later).
-- Behind a pooler, the next transaction may get a session with other settings. So no transaction may leave out a SET
-- because of a setting that one session has shown here.
-- Locks: none.
select
    pg_is_in_recovery() as is_standby,
    current_setting('transaction_read_only')::boolean as is_read_only,
    current_setting('synchronous_standby_names') <> ''
        and current_setting('synchronous_commit') not in ('local', 'off') as is_synchronous,
    current_setting('transaction_timeout', true) is not null as has_transaction_timeout

-- name: origin
-- Returns a text that differs between two logins if the session of the earlier one may behave differently from a new session.
-- $table text: the outbox's quoted name
-- Locks: none.
select concat_ws(
    ' ', pg_postmaster_start_time(), inet_server_addr(), inet_server_port(), session_user, current_user, current_database(),
    current_setting('search_path'),
    -- The advisory locks of `peers::meet` belong to the table that had this name when they were taken.
    to_regclass($table)::oid,
    -- The server applies the settings of ALTER ROLE and ALTER DATABASE only at a login.
    hashtext(array(select xmin from pg_db_role_setting)::text),
    -- A prepared statement keeps its row security policies, even if a change of a role means that others apply.
    hashtext(array(select xmin from pg_auth_members)::text),
    hashtext(array(select (rolsuper, rolbypassrls, rolinherit) from pg_roles)::text)
)

-- part: has_no_pooler
-- True if the session reaches the server without a pooler. A pooler is recognised by application_name: it opens its
-- server sessions with another name or none, and changes the name later with SET.
-- $application_name text: the name that the session was opened with
exists (select from pg_settings where name = 'application_name' and source = 'client' and setting = $application_name::name)

-- name: is_direct
-- Locks: none.
select {has_no_pooler}

-- name: generic_plan
-- Makes a prepared statement keep its first plan. The server would otherwise plan its first five runs.
set local plan_cache_mode = force_generic_plan

-- name: current_facts
-- Returns the facts that most commands need, in one round trip. Without row security, a command can skip
-- `row_security::policies`, which takes far longer to plan.
-- $table text: the table's quoted name
-- Locks: none.
select
    current_setting('server_version') as version,
    pg_is_in_recovery() as is_standby,
    current_setting('default_transaction_read_only')::boolean as is_read_only_by_default,
    row_security_active(to_regclass($table)) is true as has_row_security,
    extract(epoch from clock_timestamp())::float8 as clock

-- name: renew
-- Drops the session's cached plans, such as those of triggers, and the advisory locks of `peers::meet`. DISCARD ALL
-- would also deallocate the statements that the client prepares for itself.
discard plans;
select pg_advisory_unlock_all()

-- name: withdraw
-- Releases the advisory locks of `peers::meet`.
select pg_advisory_unlock_all()

-- name: has_search_path
-- Returns one row if the session has the search path that its URL asks for, or an equivalent one.
-- $path text: one schema, or a list
-- Locks: none.
select 1 as found where $path in (current_setting('search_path'), array_to_string(current_schemas(false), ','))

-- name: fenced
-- Returns whether default_transaction_read_only is set for the whole server. Operators use that setting to keep writers
-- off a former primary after a failover.
-- Locks: none.
select source in ('configuration file', 'command line', 'global') from pg_settings where name = 'default_transaction_read_only'

-- name: read_only_by_default
-- Returns whether this session's transactions are read-only unless they ask otherwise.
-- Locks: none.
select current_setting('default_transaction_read_only')::boolean

-- name: read_only_source
-- Returns the place that has set default_transaction_read_only, and the quoted names of the login's role and database.
-- Locks: none.
select source, quote_ident(session_user) as role, quote_ident(current_database()) as database
from pg_settings
where name = 'default_transaction_read_only'

-- name: read_only_scope
-- Returns `server` or `database` if default_transaction_read_only is set for all roles there, and null if it is set only
-- for this role or session.
-- Locks: none.
select case
    when source in ('configuration file', 'command line', 'global') then 'server'
    when source = 'database' then 'database'
end
from pg_settings
where name = 'default_transaction_read_only'

-- name: commits_hang
-- Returns whether a commit of this program has waited over 10 s for a synchronous standby. No timeout ends that wait,
-- and neither does a disconnect of the client. A relay abandons a waiting session after 20 s and opens another. The
-- limit here is lower, so that the new session already finds the abandoned commit.
-- Without the privileges of pg_read_all_stats, the waits of other roles are not visible. Locks: none.
select exists (
    select
    from pg_stat_activity
    where wait_event = 'SyncRep'
        and datname = current_database()
        and application_name = current_setting('application_name')
        and query_start < statement_timestamp() - interval '10 seconds'
)

-- name: zone
-- Returns the session's time zone and its current offset from UTC. Times without a zone are read in this zone, unless
-- the setting time_zone names another. The offset is positive east of Greenwich, whereas the plus sign in a name such
-- as UTC+9 means west.
-- Locks: none.
select current_setting('TimeZone') as name, to_char(now(), 'TZH:TZM') as utc_offset

-- name: direct
-- Returns whether the session reaches the server without a pooler. The session was opened with the startup option
-- outboxd.direct, which most poolers do not pass on.
-- Locks: none.
select current_setting('outboxd.direct', true) is not null

-- name: now
-- Returns the database's time, in seconds since 1970.
-- Locks: none.
select extract(epoch from clock_timestamp())::float8 as now

-- name: prepare
-- Prepares {statement} for the rest of the session. Unlike the protocol's prepared statements, this one can share a round
-- trip with other statements.
prepare {name} as {statement}
