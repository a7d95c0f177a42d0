-- A row if the sequence's next value is not above the table's highest id. `caught_up` is a whole number of steps ahead,
-- so sequences that interleave stay apart. `has_room` is false in the last hundredth of the possible ids.
-- No parameters. Index: primary key. Locks: none.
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
