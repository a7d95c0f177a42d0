-- Up to when the inbox was purged, in seconds since 1970; null if never.
-- No parameters; no locks.
select date_part('epoch', max(received_before)) as purged from event_inbox_purged
