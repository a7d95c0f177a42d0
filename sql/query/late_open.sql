-- Which of these confirms still have to be written.
-- Parameters: those of `late_lock`. Index: primary key. Locks: none.
select outbox.id::bigint
{confirmed}
