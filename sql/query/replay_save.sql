-- Writes a replay's bookmark.
-- Parameters: the columns in their order, $4 in seconds since 1970. Index: primary key. Locks: its row.
insert into {replays} (vhost, queue, selection, began_at, after_id, last_id, refused, held_back, held_keys)
values ($1, $2, $3, to_timestamp($4), $5, $6, $7, $8, $9)
on conflict (vhost, queue, selection) do update
set began_at = excluded.began_at, after_id = $5, last_id = $6, refused = $7, held_back = $8, held_keys = $9
