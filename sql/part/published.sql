-- When a PUBLISHED row was published, in seconds since 1970; null if that is not known. Programs that know only the
-- original nine columns leave published_at empty.
date_part('epoch', coalesce(published_at::timestamptz, last_retried_at::timestamptz, created_at::timestamptz))
