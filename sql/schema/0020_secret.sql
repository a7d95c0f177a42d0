-- This index finds the secret events, whose payloads a relay erases once they are finished. It stays empty if no event is
-- secret. The predicate reads the headers as text, because a JSON operator can fail on a value of a json column.
-- Adding 0 keeps the planner from using the primary key in its place.
create index {concurrently} if not exists {index_secret} on {table}
    ((case when status in ('WAITING', 'FAILED') then 0 else 1 end), (id + 0))
    where lower(headers::text collate "C") like '%"x_outboxd_secret"%';
