-- These parts say which events are secret, and which have been erased. `src/message/secret.rs` has the same rules.
--
-- No part may fail, whatever `headers` holds. A json column accepts texts that no JSON operator can read, such as \u0000.

-- part: mentions_secret
-- True for each secret event, and for a few others, such as one whose header has the mark's name as its value. This is the
-- predicate of the partial index of secret events. In LIKE, `_` stands for any character.
lower(headers::text collate "C") like '%"x_outboxd_secret"%'

-- part: header
-- Yields the value of the header {column} as JSON in lower case, or null if there is no such header. The name counts in any
-- letter case and with `_` for `-`. Each \u becomes another escape first, which leaves the text valid.
(translate(replace(lower(headers::text collate "C"), chr(92) || 'u', chr(92) || 'n'), '_', '-')::json -> {column})

-- part: is_secret
-- True if the event is marked as secret, and has not been erased. Never null.
coalesce({mentions_secret} and {header 'x-outboxd-secret'} is not null, false)

-- part: mark_is_false
-- True if the mark of an event that meets `is_secret` says that it is not secret. The append function removes such a mark,
-- but a source or the application's own insert may store one.
{header 'x-outboxd-secret'}::text in ('false', 'null', '"false"')

-- part: is_erased
-- True if the event's payload has been erased. Never null.
coalesce(lower(headers::text collate "C") like '%"x_outboxd_erased"%' and {header 'x-outboxd-erased'} is not null, false)
