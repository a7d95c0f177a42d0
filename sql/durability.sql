-- These statements find the tables and settings with which a crash of PostgreSQL loses committed transactions. The
-- queries read only the catalog, lock no table, and need no privilege on any table or schema.

-- part: unlogged_tables
-- Returns the quoted names of the unlogged tables among those that `source::tables` finds, including their partitions
-- and child tables. A partitioned table itself stores no rows, so its own persistence does not matter.
-- $name text: the table's name without its schema
with recursive relation (oid) as (
    select pg_class.oid
    from ({tables}) as found
    join pg_namespace on nspname = found.schema
    join pg_class on relnamespace = pg_namespace.oid and relname = $name::name
    union
    select inhrelid from relation join pg_inherits on inhparent = relation.oid
)
select format('%s.%I', relnamespace::regnamespace, relname) as name
from relation
join pg_class using (oid)
where relkind = 'r' and relpersistence = 'u'
order by 1

-- name: set_logged
-- Makes a table survive a crash. outboxd only prints this statement, as a remedy.
-- Locks: the table against readers and writers, while it is rewritten.
alter table {table} set logged

-- name: facts
-- Returns the results of the two parts for one table's name, and the settings that decide whether a commit is on disk.
-- Only a superuser can read the server's configuration files, so the server's synchronous_commit is known only if
-- `source` shows that nothing overrides it in this session.
select
    array({unlogged_tables}) as unlogged,
    array({asynchronous_defaults}) as asynchronous_defaults,
    current_setting('fsync')::boolean as has_fsync,
    current_setting('full_page_writes')::boolean as has_full_page_writes,
    setting <> 'off' as has_synchronous_commit,
    source
from pg_settings
where name = 'synchronous_commit'

-- part: asynchronous_defaults
-- Returns the targets of the ALTER ROLE and ALTER DATABASE statements that have turned synchronous_commit off for
-- sessions in this database, such as `role app in database shop`. A setting for this database overrides the same role's
-- setting for all databases. A role's settings apply only when that role logs in.
-- A role counts only if it may insert into one of the tables that `source::tables` finds, by itself or after SET ROLE.
-- A role that writes only through a view or a SECURITY DEFINER function is not found.
-- $name text: the table's name without its schema
with in_effect as (
    select distinct on (setrole)
        case
            when setrole = 0 and setdatabase = 0 then 'role all'
            when setrole = 0 then format('database %I', datname)
            when setdatabase = 0 then format('role %I', rolname)
            else format('role %I in database %I', rolname, datname)
        end as target,
        setrole,
        rolcanlogin,
        option_value
    from pg_db_role_setting
    join pg_database on datname = current_database() and setdatabase in (0, pg_database.oid)
    left join pg_roles on pg_roles.oid = setrole
    cross join pg_options_to_table(setconfig)
    where option_name = 'synchronous_commit'
    order by setrole, setdatabase desc
),
-- This list is materialized so that the costly test of privileges runs only for the few roles in it.
turned_off as materialized (
    -- The catalog keeps a value as it was spelt.
    select * from in_effect where lower(option_value) in ('off', 'false', 'no', '0')
)
select target
from turned_off
where setrole = 0 or (
    rolcanlogin
    and has_database_privilege(setrole, current_database(), 'connect')
    and exists (
        select
        from ({tables}) as found
        join pg_namespace on nspname = found.schema
        join pg_class on relnamespace = pg_namespace.oid and relname = $name::name
        join pg_roles as writer on pg_has_role(setrole, writer.oid, 'member')
        where has_any_column_privilege(writer.oid, pg_class.oid, 'insert')
    )
)
