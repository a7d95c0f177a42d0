-- A session's limits and settings, and what it asks about itself.

-- name: begin
-- Opens a transaction for anything but a claim, with time limits. A statement that waits for another session's lock
-- fails soon, so that the relay can go on and settle its own claims.
-- SET LOCAL, because a transaction pooler drops or refuses settings of the session.
-- The time zone matters only for columns of type timestamp without time zone.
begin isolation level read committed;
set local statement_timeout = '15s';
set local lock_timeout = '2s';
set local idle_in_transaction_session_timeout = '15s';
set local tcp_user_timeout = '10s';
-- With hundreds of partitions, even a query of the catalogue is estimated high enough to be compiled.
set local jit = off;
set local time zone {time_zone}

-- name: no_transaction_timeout
-- Follows `begin` on PostgreSQL 17 and later. A role's or the server's transaction_timeout would end the
-- session before our own limits apply. Only 0 stops a timer that is already running.
set local transaction_timeout = 0

-- name: read_write
-- Lets the transaction write although its role's default is to read only. Comes before its first statement.
set transaction read write

-- name: by_index
-- Makes a walk through the table follow an index, whatever the statistics say: on a table that was never analysed
-- the planner would sort all of it for each page.
-- For the transaction, as a pooler drops settings of the session.
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local enable_sort = off

-- name: facts
-- Asked once for each new session: is the server a standby, are transactions read-only by default, do commits wait for a
-- standby, and does the server know transaction_timeout (PostgreSQL 17 and later)?
-- Locks: none.
select
    pg_is_in_recovery() as is_standby,
    current_setting('transaction_read_only')::boolean as is_read_only,
    current_setting('synchronous_standby_names') <> ''
        and current_setting('synchronous_commit') not in ('local', 'off') as is_synchronous,
    current_setting('transaction_timeout', true) is not null as has_transaction_timeout

-- name: has_search_path
-- One row if the session has the search path that its URL asks for, or one that comes to the same.
-- $path text: one schema, or a list
-- Locks: none.
select 1 as found where $path in (current_setting('search_path'), array_to_string(current_schemas(false), ','))

-- name: fenced
-- Whether the read-only default is set for the whole server. Operators fence off a former primary that way.
-- Locks: none.
select source in ('configuration file', 'command line') from pg_settings where name = 'default_transaction_read_only'

-- name: commits_hang
-- Whether a commit of this program has waited long for a synchronous standby. No timeout ends that wait, and neither does
-- the end of the client. The limit is below the 20 s after which a relay abandons a session and opens another.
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
-- The session's own time zone, in which times without one are read when no setting names another; and how far it is from
-- UTC now, positive to the east. The same sign in a name such as UTC+9 means the west.
-- Locks: none.
select current_setting('TimeZone') as name, to_char(now(), 'TZH:TZM') as utc_offset

-- name: direct
-- Whether the session is the server's own: a pooler does not pass on what a session is opened with.
-- Locks: none.
select current_setting('outboxd.direct', true) is not null

-- name: now
-- The database's time, in seconds since 1970.
-- Locks: none.
select extract(epoch from clock_timestamp())::float8 as now
