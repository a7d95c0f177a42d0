-- The sequence that gives the table its ids.

-- name: of_table
-- The sequence that gives the table its ids: an identity's, or the one that is the default of the column or its domain.
-- No rows if there is none. Reads the catalogue only.
-- $table text: its quoted name
select
    seqrelid::regclass::text as name,
    seqincrement < 0 as falls,
    seqcache as cache,
    attlen as id_bytes,
    has_sequence_privilege(seqrelid, 'select') and has_column_privilege(attrelid, attnum, 'select') as is_readable
from pg_attribute
left join pg_attrdef on adrelid = attrelid and adnum = attnum
join pg_type on pg_type.oid = atttypid
cross join pg_get_expr(coalesce(adbin, typdefaultbin), attrelid) as drawn
join pg_sequence on case
    when drawn is null then seqrelid = pg_get_serial_sequence($table, 'id')::regclass
    else drawn = 'nextval(''' || replace(seqrelid::regclass::text, '''', '''''') || '''::regclass)'
        -- The old form, nextval('name'::text). to_regclass would fail on a schema that the role may not use.
        or parse_ident(substring(drawn from '^nextval[(]+''(.+)''::text[)]::regclass[)]$'), false) in (
            parse_ident(seqrelid::regclass::text),
            (select parse_ident(relnamespace::regnamespace::text) || relname::text from pg_class where oid = seqrelid)
        )
end
where attrelid = to_regclass($table) and attname = 'id'

-- name: behind
-- A row if the sequence's next value is not above the table's highest id. `caught_up` is a whole number of steps ahead,
-- so sequences that interleave stay apart. `has_room` is false in the last hundredth of the possible ids.
-- Index: primary key. Locks: none.
select
    seqrelid,
    highest,
    highest::numeric + seqincrement < 0.99 * least(seqmax, 2::numeric ^ (8 * id_bytes - 1)) as has_room,
    (last_value + div(highest::numeric - last_value, seqincrement) * seqincrement)::bigint as caught_up
from {sequence} as state
join pg_sequence on seqrelid = state.tableoid
cross join lateral (
    select max(id)::bigint as highest, pg_column_size(max(id)) as id_bytes from {table} where id <= seqmax
) as ids
where last_value::numeric + case when is_called then seqincrement else 0 end <= highest

-- name: end
-- The sequence's last value, if it is in the last hundredth of the possible ids.
-- Locks: none.
select last_value
from {sequence} as state
join pg_sequence on seqrelid = state.tableoid
where last_value::numeric + seqincrement >= 0.99 * least(seqmax, 2::numeric ^ (8 * {id_bytes} - 1))

-- name: advance
-- Moves the sequence past the table's highest id, if `behind` still finds it behind.
-- Locks: the table against writers, who could otherwise pass that id meanwhile.
lock table {table} in share row exclusive mode;
select setval(seqrelid, caught_up) from ({behind}) as behind where has_room;
