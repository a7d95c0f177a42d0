-- Makes the backlog be counted by hashing, whatever the statistics say. A sort would go to disk, and a nested loop would
-- compare every event with every blocked key.
-- No parameters. For the transaction, as a pooler drops settings of the session.
set local enable_sort = off;
set local enable_nestloop = off;
set local enable_mergejoin = off;
set local jit = off
