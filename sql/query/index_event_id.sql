-- Whether some usable index begins with event_id, and whether one begins with event_id as text.
-- Parameters: $1 the table's quoted name.
-- Reads the catalogue only.
select
    coalesce(bool_or(indkey[0] = attnum), false),
    coalesce(bool_or(indkey[0] = 0 and pg_get_expr(indexprs, indrelid) = '(event_id)::text'), false)
from pg_index
join pg_attribute on attrelid = indrelid and attname = 'event_id'
join pg_class on pg_class.oid = indexrelid
join pg_am on pg_am.oid = relam
where indrelid = to_regclass($1)
    and indisvalid
    and indpred is null
    and indcollation[0] = attcollation
    and amname in ('btree', 'hash')
