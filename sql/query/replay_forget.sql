-- Deletes all bookmarks of a queue that is gone.
-- Parameters: $1 virtual host, $2 queue. Index: primary key. Locks: their rows.
delete from {replays} where (vhost, queue) = ($1, $2)
