-- How long ago a time was, in seconds. Negative for a time to come, null for an infinite one.
extract(epoch from statement_timestamp() - case when isfinite({column}) then {column} end)::float8
