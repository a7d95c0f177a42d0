-- One page of a consumer's inbox: where it ends, and its oldest rows.
-- Parameters: $1 consumer; $2 only event ids after this one; $3 the rows of a page; $4 whether to return all event ids.
-- Index: primary key. Locks: none.
with page as materialized (
    select event_id, received_at
    from event_inbox
    where consumer = $1 and event_id > $2
    order by event_id
    limit $3
)
select
    max(event_id) as last,
    date_part('epoch', min(received_at)::timestamptz) as oldest,
    array(select event_id from page where received_at = (select min(received_at) from page)) as oldest_ids,
    array(select event_id from page where $4) as ids
from page
