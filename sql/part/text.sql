-- The beginning of a text column, as bytes. A column that cannot be read yields null.
-- Parameters: $6 the names of the columns that cannot be read.
case when '{column}' <> all($6) then convert_to(left({column}::text, 4096), {wire}) end
