-- One of the first unfinished rows that was created over an hour after the row with the highest id. A sequence that is
-- behind makes such rows. The hour allows for long transactions.
-- No parameters. Index: primary key, and the partial one of unfinished rows. Locks: none.
select min(id)::bigint
from (select id, created_at from {table} where status in ('WAITING', 'FAILED') order by id limit 10000) as lowest
where created_at <= statement_timestamp()
    and created_at > (select created_at + interval '1 hour' from {table} order by id desc limit 1)
