-- Deletes the bookmark of a replay that has ended.
-- Parameters: $1 virtual host, $2 queue, $3 selection. Index: primary key. Locks: its row.
delete from {replays} where (vhost, queue, selection) = ($1, $2, $3)
