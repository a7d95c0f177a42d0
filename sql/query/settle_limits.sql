-- Gives the transaction the limits of a settle back, as `claim_fetch` and `claim_begin` have them.
-- No parameters.
set local statement_timeout = '5s';
set local lock_timeout = '2s'
