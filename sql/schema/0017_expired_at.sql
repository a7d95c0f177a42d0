-- An existing table may also lack the column for an event's deadline.
alter table {table} add column if not exists expired_at timestamptz;
