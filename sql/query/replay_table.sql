-- Whether this role may keep bookmarks; null if their table is missing.
-- Parameters: $1 its quoted name. Locks: none.
select bool_and(has_table_privilege(to_regclass($1), privilege)) as is_usable
from unnest(array['select', 'insert', 'update', 'delete']) as privilege
