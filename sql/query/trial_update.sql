-- Fails if the server refuses every update of the table. Nothing runs, not even a trigger.
-- No parameters. Locks: the table, as a writer does.
explain update {table} set fail_count = fail_count
