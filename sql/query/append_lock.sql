-- Locks ordering keys before their events are appended, in the caller's transaction.
-- Parameters: $1 the keys.
-- Locks: an advisory one for each key, until the transaction ends. The caller's lock_timeout bounds the wait.
select {function}($1)
