-- Fails if an enum or a domain refuses a value. No parameters; no locks.
select cast({value} as {type})::text
