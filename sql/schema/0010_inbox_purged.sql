
-- Up to when event_inbox was purged, in one row. An audit needs it to tell a purged row from a missing one. Idempotent.

create table if not exists event_inbox_purged (
    only_row        boolean     primary key default true check (only_row),
    received_before timestamptz not null
);
