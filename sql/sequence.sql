-- These statements check and advance the sequence that generates the table's ids.

-- part: id_sequence
-- Is the FROM and WHERE clause that finds the sequence for the ids of the table with the oid {column}. The sequence belongs
-- to an identity column, or is used by the default of the column or of its domain.
from pg_attribute
left join pg_attrdef on adrelid = attrelid and adnum = attnum
join pg_type on pg_type.oid = atttypid
cross join pg_get_expr(coalesce(adbin, typdefaultbin), attrelid) as drawn
join pg_sequence on seqrelid = case
    when drawn is null then pg_get_serial_sequence(attrelid::regclass::text, 'id')::regclass::oid
    else (
        select seqrelid
        from pg_sequence
        where drawn = 'nextval(''' || replace(seqrelid::regclass::text, '''', '''''') || '''::regclass)'
            -- This matches the old form nextval('name'::text). The names are compared as text, because to_regclass would
            -- fail on a schema that the role may not use.
            or parse_ident(substring(drawn from '^nextval[(]+''(.+)''::text[)]::regclass[)]$'), false) in (
                parse_ident(seqrelid::regclass::text),
                (select parse_ident(relnamespace::regnamespace::text) || relname::text from pg_class where oid = seqrelid)
            )
        limit 1
    )
end
where attrelid = {column} and attname = 'id'

-- name: of_table
-- Describes the sequence that generates the table's ids. Returns no rows if there is none, or if it counts down.
-- Reads the catalog only.
-- $table text: the table's quoted name
select
    seqrelid::regclass::text as name,
    attlen as id_bytes,
    has_sequence_privilege(seqrelid, 'select') and has_column_privilege(attrelid, attnum, 'select') as is_readable
{id_sequence to_regclass($table)} and seqincrement > 0

-- name: behind
-- Returns a row if the sequence is behind, which means that its next value is not above the table's highest id.
-- `caught_up` is the value to set. It is a whole number of increments ahead of the current value, so that interleaved
-- sequences, such as one for odd and one for even ids, still do not collide. `has_room` is false if the highest id is
-- in the last 1% of the possible ids.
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

-- name: state
-- Returns one row. `near_end` is the sequence's last value if that is in the last 1% of the possible ids. The other
-- columns are those of `behind`, and are null if the sequence is not behind.
-- Index: primary key. Locks: none.
select
    case when last_value::numeric + seqincrement >= 0.99 * least(seqmax, 2::numeric ^ (8 * {id_bytes} - 1))
        then last_value
    end as near_end,
    highest,
    has_room
from {sequence} as state
join pg_sequence on seqrelid = state.tableoid
left join ({behind}) as behind on true

-- name: advance
-- Advances the sequence so that its next value is above the table's highest id, unless that is already so.
-- Locks: the table against writers, which could otherwise insert a higher id in the meantime.
lock table {table} in share row exclusive mode;
select setval(seqrelid, caught_up) from ({behind}) as behind where has_room;
