-- Whether an audit or a replay means a row.
-- Parameters, each null for no condition: $15 earliest and $16 latest time of publication, in seconds since 1970; $17 the
-- last row id.
($15 is null or {published} >= $15) and ($16 is null or {published} <= $16) and ($17 is null or id <= $17)
