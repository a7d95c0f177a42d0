-- Moves the sequence past the table's highest id, if `sequence_behind` still finds it behind.
-- No parameters. Locks: the table against writers, who could otherwise pass that id meanwhile.
lock table {table} in share row exclusive mode;
select setval(seqrelid, caught_up) from ({behind}) as behind where has_room;
