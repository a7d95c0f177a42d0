-- These parts say which events are secret, and which have been erased. `src/message/secret.rs` has the same rules.
--
-- No part may fail, whatever `headers` holds. A json column accepts texts that no JSON operator can read, such as \u0000.

-- part: mentions_secret
-- True for each secret event, and for a few others, such as one whose header has the mark's name as its value. This is the
-- predicate of the partial index of secret events. In LIKE, `_` stands for any character.
lower(headers::text collate "C") like '%"x_outboxd_secret"%'

-- part: has_header
-- True if `headers` is an object with the key {column}, in any letter case and with `_` for `-`. Each \u becomes another
-- escape first, which leaves the text valid.
translate(replace(lower(headers::text collate "C"), chr(92) || 'u', chr(92) || 'n'), '_', '-')::json -> {column} is not null

-- part: is_secret
-- True if the event is marked as secret, and has not been erased. Never null.
coalesce({mentions_secret} and {has_header 'x-outboxd-secret'}, false)

-- part: is_erased
-- True if the event's payload has been erased. Never null.
coalesce(lower(headers::text collate "C") like '%"x_outboxd_erased"%' and {has_header 'x-outboxd-erased'}, false)
