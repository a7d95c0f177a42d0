-- The setting `retention` deletes the rows that this condition describes.

-- part: past_retention
-- True if a row was finished at least $age seconds before $began, and has not expired within the last day. An EXPIRED row
-- is the only record of a lost event, from which `alerts` learns of the loss, and with which a person can still send it.
-- $began float8: in seconds since 1970
{finished_before}
    and (
        status::text = 'EXPIRED'
        and coalesce(available_at, created_at) between to_timestamp($began) - interval '1 day' and statement_timestamp()
    ) is not true
