-- Whether any event is due and not held back: it has no key, or is the first of its key.
-- Parameters: those of `held`, which saves a look into the index for each event of a blocked key.
-- Index: the one of unfinished rows, up to the first such event; the one of keys. Locks: none.
select true
from {table} as outbox
where status in ('WAITING', 'FAILED')
    and {due}
    and case
        when ordering_key is null then true
        when (ordering_key::text collate "C") in ({held}) then false
        else id = (
            select head.id
            from {table} as head
            where (head.ordering_key collate "C") = outbox.ordering_key and head.status in ({holding})
            order by head.id
            limit 1
        )
    end
order by id
limit 1
