-- This function does nothing. Its argument has the table's row type, so DROP TABLE fails unless it says CASCADE, and
-- PostgreSQL's message shows the function's name.
create function {schema}.outboxd_exclude_this_table_from_your_migrations({row_type}) returns void
language sql immutable as '';
