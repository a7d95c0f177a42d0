-- Whether `retry` applies to a row. It leaves the FAILED rows that it has made due itself.
-- Parameters: $15 whether it applies to FAILED rows that are due already; $16 and $17 how it begins last_error.
case
    when status <> 'FAILED' then true
    when not $15 and (available_at is null or available_at <= statement_timestamp()) then false
    when fail_count > 0 or last_retried_at is not null or last_error is null then true
    else not starts_with(last_error collate "C", left($16, {last_error_max}))
        and not starts_with(last_error collate "C", left($17, {last_error_max}))
end
