-- The sequence's last value, if it is in the last hundredth of the possible ids.
-- No parameters. Locks: none.
select last_value
from {sequence} as state
join pg_sequence on seqrelid = state.tableoid
where last_value::numeric + seqincrement >= 0.99 * least(seqmax, 2::numeric ^ (8 * {id_bytes} - 1))
