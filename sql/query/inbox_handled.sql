-- Which of these events a consumer has handled.
-- Parameters: $1 consumer, $2 event ids. Index: primary key. Locks: none.
-- The LIMIT forces one look-up for each id. Without statistics the planner may read all rows of the consumer.
select array(
    select wanted.event_id
    from unnest($2) as wanted (event_id)
    cross join lateral (select from event_inbox where consumer = $1 and event_id = wanted.event_id limit 1) as found
) as ids
