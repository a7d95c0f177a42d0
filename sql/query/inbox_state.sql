-- The inbox's time, and whether this role may record a purge: null if an older `init` made the inbox without that table.
-- Parameters: $1 how many seconds to go back. Locks: none.
select
    clock_timestamp() - make_interval(secs => $1) as moment,
    bool_and(has_table_privilege(to_regclass('event_inbox_purged'), privilege)) as may_record
from unnest(array['select', 'insert', 'update']) as privilege
