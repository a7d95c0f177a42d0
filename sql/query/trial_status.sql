-- A row if the default of the column status is none of our statuses.
-- No parameters. Reads no table.
select status::text
from (select ({default})::{type} as status) as new
where status::text not in ('WAITING', 'FAILED', 'PUBLISHED', 'DEAD', 'EXPIRED', 'SKIPPED')
