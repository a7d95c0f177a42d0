-- Lets one replay at a time create the bookmarks' table: `create table if not exists` fails beside another one.
-- No parameters. Locks: an advisory one, until the transaction ends; waited for.
select pg_advisory_xact_lock(hashtextextended('outboxd init replays', 0))
