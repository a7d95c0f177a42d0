-- The relay claims the unfinished events in id order. Like the next five indexes, this one leaves out finished events.
create index {concurrently} if not exists {index_unfinished} on {table} (id) where status in ('WAITING', 'FAILED');

-- This index orders the events of each ordering key. It compares bytes, so that no change of a collation can break it.
create index {concurrently} if not exists {index_keys} on {table} ((ordering_key collate "C"), id)
    where ordering_key is not null and status in ('WAITING', 'FAILED', 'DEAD');

-- This index finds the events that may block their ordering key. Most events are never in it.
create index {concurrently} if not exists {index_held} on {table} ((ordering_key collate "C"), id)
    where ordering_key is not null
        and status in ('WAITING', 'FAILED', 'DEAD')
        and (status = 'DEAD' or available_at is not null);

-- This index finds the refused events for an operator.
create index {concurrently} if not exists {index_refused} on {table} (id) where status in ('FAILED', 'DEAD');
