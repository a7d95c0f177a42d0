-- Records that rows before a time are about to be purged.
-- Parameters: $1 that time. Locks: the table's only row.
insert into event_inbox_purged (received_before)
values ($1)
on conflict (only_row) do update
set received_before = greatest(event_inbox_purged.received_before, excluded.received_before)
