-- Whether the table takes an update at all: asked before a process sends its first events. Fails without a grant, with a
-- rule that replaces updates, or in a publication without a replica identity.
-- No parameters. Changes no row. Locks: the table as any update does, until the rollback.
savepoint probe;
update {table}
set status = status, published_at = published_at, last_retried_at = last_retried_at, last_error = last_error
where false
returning id
