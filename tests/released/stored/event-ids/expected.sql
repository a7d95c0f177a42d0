-- The event ids that outboxd at 0263ad9 gives the rows of sources.sql. They depend on the server and on the transaction that
-- wrote the row, so the formula is frozen in their place. If it changed, a row that is moved again after a failover, by a
-- relay of another release, would get a new id, and no inbox would drop the duplicate.
with pending_rows (own_id, pending, ctid_, tableoid_, xmin_, content) as (
    select null, 'not sent', ctid, tableoid, xmin, row(without_ids.*)::text from without_ids
    union all
    select nullif(id, ''), 'true', ctid, tableoid, xmin, row(some_ids.*)::text from some_ids
), hashed as (
    select own_id, xmin_, sha256(convert_to(concat_ws(
        ' ', (pg_control_system()).system_identifier, current_database(), pending || E'\n',
        ctid_, tableoid_, xmin_, pg_relation_filenode(tableoid_), content
    ), 'SQL_ASCII')) as hash
    from pending_rows
)
select coalesce(own_id, upper(lpad(to_hex(xmin_::text::int8), 9, '0') || left(encode(hash, 'hex'), 17))) as event_id
from hashed
