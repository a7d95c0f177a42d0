-- The bookmark of an unfinished replay.
-- Parameters: $1 virtual host, $2 queue, $3 selection. Index: primary key. Locks: none.
select date_part('epoch', began_at) as began, after_id, last_id, refused, held_back, held_keys
from {replays}
where (vhost, queue, selection) = ($1, $2, $3)
