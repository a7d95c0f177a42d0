-- Whether a row was created within the last $15 seconds. A wrong clock shows as a creation in the future, or after the
-- row's publication.
created_at > statement_timestamp() - make_interval(secs => $15)
    and created_at <= statement_timestamp()
    and (published_at is null or published_at > statement_timestamp() - make_interval(secs => $15))
