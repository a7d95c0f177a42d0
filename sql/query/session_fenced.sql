-- Whether the read-only default is set for the whole server. Operators fence off a former primary that way.
-- No parameters; no locks.
select source in ('configuration file', 'command line') from pg_settings where name = 'default_transaction_read_only'
