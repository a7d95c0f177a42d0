-- A row if the sequence's next value is not above the table's highest id. `caught_up` is a whole number of steps ahead,
-- so sequences that interleave stay apart.
-- No parameters. Index: primary key. Locks: none.
select
    seqrelid,
    highest,
    (last_value + div(highest::numeric - last_value, seqincrement) * seqincrement)::bigint as caught_up
from {sequence} as state
join pg_sequence on seqrelid = state.tableoid
cross join lateral (select max(id)::bigint as highest from {table} where id <= seqmax) as ids
where last_value::numeric + case when is_called then seqincrement else 0 end <= highest
