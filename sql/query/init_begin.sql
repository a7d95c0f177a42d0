-- Prepares init's session. Writers that queue behind its wait for a lock wait a second at most. The role's other limits
-- must not end an index build; transaction_timeout exists from PostgreSQL 17 on.
-- No parameters.
set lock_timeout = '1s';
set default_transaction_read_only = off;
set default_transaction_isolation = 'read committed';
set statement_timeout = 0;
select set_config('transaction_timeout', '0', false) where current_setting('transaction_timeout', true) is not null
