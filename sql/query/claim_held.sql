-- The keys that are held back for a while. A walk leaves them out, and so does not pay for the events that wait in them.
-- Parameters, indexes and locks: those of the part.
select convert_to(key, {wire}) from (
{held}
) as keys
