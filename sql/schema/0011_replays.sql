-- How far each unfinished replay has come. The table lives beside the outbox. Idempotent.

create table if not exists {replays} (
    vhost     text        not null,
    queue     text        not null,
    selection text        not null, -- a hash of what the replay was asked to send
    began_at  timestamptz not null,
    after_id  bigint,               -- done up to this row
    last_id   bigint      not null, -- ends with this row
    refused   bigint      not null,
    held_back bigint      not null,
    held_keys text[]      not null, -- the ordering keys of refused events
    primary key (vhost, queue, selection)
);
