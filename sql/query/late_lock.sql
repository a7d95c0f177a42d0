-- Locks the rows of confirms that outlived their claim or were refused by the table, to mark them as published.
-- Parameters, one entry per event: $1 ids; $2 last_error at the claim, if it showed a retry; $4 how long ago the event was
-- last known to be ours, in seconds; $5 its identity, or null. For all: $3 the LIKE patterns that show a retry.
-- Index: primary key. Locks: the rows; one that another relay holds is passed over, it is sending the event again.
-- Only confirms are written without a claim: they are facts. A refusal would count twice.
select outbox.id::bigint
{confirmed}
for no key update of outbox skip locked
