-- The statements of an ordinary poll, as PostgreSQL gets them from a relay on a table that `outboxd init` has made.
-- Each paragraph is one round trip. This file is for reading; `make poll-sql` writes it.
--
-- Most kinds of plan are switched off, so that each query reads its own partial index even with outdated statistics.
-- An UPDATE is explained to test the privilege and to take the later update's table lock early, or DDL could deadlock.
--
-- The server gets numbered parameters. Here they have their names from sql/, and times are in seconds:
--   $min_age, $max_age, $max_failures, $payload_max   the settings with these names
--   $life_min                                         min_age and two intervals; an event with a shorter life is due at once
--   $first_id, $last_id, $span, $rows_max             the ids to look at, and how many rows to read and to lock
--   $headers_max, $share                              limits in bytes, on the headers and on a row that is fetched at once
--   $drain_age                                        how long this poll has run, so that it tries no event twice
--   $skipped, $confirmed                              rows that this relay is sending, or has sent and not yet marked
--   $keys, $locked                                    the batch's ordering keys, and the number of its rows for each
--   $ids                                              the rows whose events the broker has confirmed
--
-- On a direct connection, the relay prepares the statements that it repeats. From PostgreSQL 17 on, a claim also sets
-- transaction_timeout to 0. Left out are the checks of a new session and of the table, an UPDATE that a new relay tries and
-- rolls back, and the statements that keep a long claim open. So are metrics, retention and sources.
-- This relay has a min_age of zero. With another, a long session also bounds its search for short-lived events (sql/due.sql).


-- ==== If the last poll found no unfinished event, a poll asks whether there is one now. If not, it ends.
-- The server runs the statements of one message as one transaction.

set transaction isolation level read committed;
set local statement_timeout = '2s';
set local enable_sort = off;
select true as found from "event_outbox" where status in ('WAITING', 'FAILED') order by id limit 1;


-- ==== The first such poll of each session also tests that the relay could write.
-- Each such poll sets jit and the time zone if the table allows duplicate or null ids, or if time_zone is set.

set transaction isolation level read committed;
set local statement_timeout = '2s';
set local enable_sort = off;
set local jit = off;
set local time zone default;
explain (costs off) update "event_outbox" set status = status where false;
select true as found from "event_outbox" where status in ('WAITING', 'FAILED') order by id limit 1;


-- ==== A poll that expects or has found an event begins a claim. If it already knows that it has to search,
-- it leaves out the list of ids, and may ask in its place whether many events are scheduled.

begin isolation level read committed;
set local statement_timeout = '15s';
set local lock_timeout = '2s';
set local idle_in_transaction_session_timeout = 60000;
set local tcp_keepalives_idle = 10;
set local tcp_keepalives_interval = 5;
set local tcp_keepalives_count = 3;
set local tcp_user_timeout = '10s';
set local time zone default;
set local enable_sort = off;
set local enable_incremental_sort = off;
set local enable_bitmapscan = off;
set local enable_hashjoin = off;
set local enable_mergejoin = off;
set local enable_seqscan = off;
set local jit = off;
set local plan_cache_mode = force_generic_plan;
explain (costs off) update "event_outbox" set status = status where false;
select id::bigint as first_id
from "event_outbox"
where status in ('WAITING', 'FAILED') and id is not null
order by id
limit 64;


-- ==== A claim that finds nothing to lock ends here. It has changed no event, so it need not wait for the disk.

set local synchronous_commit = off;
commit;


-- ==== After a short list of ids, the claim locks the due events among them.

select outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $headers_max and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= '1971-01-01' then created_at::timestamptz end as created_at,
case
    when isfinite(expired_at) and expired_at >= '1971-01-01' then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end as expires_in_ms,
false as over_max_age,
status = 'FAILED' as failed,
least(coalesce(fail_count, 0), 2147483647)::integer as fail_count,
convert_to(left(last_error, 1000), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as last_error,
octet_length(payload) as payload_length,
case when octet_length(payload) <= $payload_max and fits then payload end as payload,
case
    when status = 'FAILED' and isfinite(available_at) and isfinite(last_retried_at) then
        greatest(0, extract(epoch from available_at - last_retried_at))
    else 0
end::float8 as last_backoff,
hashtextextended(
    concat_ws(
        ' ', outbox.event_id, outbox.event_type, outbox.exchange, '/', outbox.routing_key,
        case when outbox.created_at is null then outbox.payload::text end
    ) collate "C",
    hashfloat8extended(coalesce(date_part('epoch', outbox.created_at), 0), 0)
) as identity, bytes, (case when ((ordering_key collate "C") > '' and ordering_key is not null) then ordering_key end collate "C")::text as key
from (
select id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at, last_error, (
    coalesce(case when octet_length(payload) <= $payload_max then octet_length(payload) end, 0)::bigint
    + case when headers is null then 0 else coalesce((
    select bytes
        + 640 * least(greatest(octet_length(bare) - octet_length(replace(replace(bare, '{', ''), '[', '')) - 1, 0), 2000)
        + (least(octet_length(bare) - octet_length(replace(bare, ',', '')), 2000) ^ 2)::bigint / 4
    from (
        select octet_length(whole) as bytes, case
            when octet_length(whole) - octet_length(replace(whole, ',', '')) < 128
                and octet_length(whole) - octet_length(replace(replace(whole, '{', ''), '[', '')) < 8
                then whole
            else regexp_replace(whole, E'"(?:[^"\\\\]|\\\\.)*"', '', 'g')
        end as bare
        from (select headers::text collate "C" as whole offset 0) as stored
        where octet_length(whole) <= $headers_max
        offset 0
    ) as measured
), 0) end
) as bytes
from "event_outbox"
where (id between $first_id and $last_id and id not in (select unnest($skipped))) and status in ('WAITING', 'FAILED') and (case
    when expired_at is not null and (expired_at between '1971-01-01' and statement_timestamp()) then 'expired'
    when $max_age is not null
        and status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and created_at >= '1971-01-01'
        and ((coalesce(fail_count, 0) = 0 and (octet_length(last_error) > 0 and last_retried_at between '1971-01-01' and available_at) is not true) and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $drain_age - 0)
                then 'tried'
            else 'due'
        end
    when available_at > statement_timestamp() then
        case
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60))
        and ($max_age is null or $max_age > $life_min)
        and (expired_at is null or expired_at not between '1971-01-01' and created_at + make_interval(secs => $life_min))
        and (ordering_key is null or not ((ordering_key collate "C") in (select ordering_key collate "C"
from (
    select ordering_key, created_at, expired_at from "event_outbox" where status in ('WAITING', 'FAILED')  order by id desc limit 1000
) as newest
where ((ordering_key collate "C") > '' and ordering_key is not null) and expired_at between statement_timestamp() and created_at + make_interval(secs => $life_min))))
        then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))
order by id
limit $rows_max
for no key update skip locked
) as outbox, lateral (select bytes <= $share as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null;
-- For example: $headers_max = '1048576', $payload_max = '16777216', $first_id = '3', $last_id = '69', $skipped = '{}', $max_age = NULL, $max_failures = '3', $drain_age = '0.02320767', $min_age = '0', $life_min = '0.02', $rows_max = '64', $share = '131072'


-- ==== The claim searches instead after a long or slow list, or if the last poll has left an event in the table.
-- One blocked or young event is enough for that. Beside scheduled events, a poll first asks whether one could be due.
-- With or without a search, a claim that has locked events with ordering keys then checks their order.

with outboxd_span as materialized (
    select id, key, state, state not in ('backing_off', 'scheduled', 'young', 'tried') and not (is_paused and state = 'due') as is_due
    from (
select id, (case when ((ordering_key collate "C") > '' and ordering_key is not null) then ordering_key end collate "C") as key, case
    when expired_at is not null and (expired_at between '1971-01-01' and statement_timestamp()) then 'expired'
    when $max_age is not null
        and status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and created_at >= '1971-01-01'
        and ((coalesce(fail_count, 0) = 0 and (octet_length(last_error) > 0 and last_retried_at between '1971-01-01' and available_at) is not true) and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $drain_age - 0)
                then 'tried'
            else 'due'
        end
    when available_at > statement_timestamp() then
        case
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60))
        and ($max_age is null or $max_age > $life_min)
        and (expired_at is null or expired_at not between '1971-01-01' and created_at + make_interval(secs => $life_min))
        and (ordering_key is null or not ((ordering_key collate "C") in (select ordering_key collate "C"
from (
    select ordering_key, created_at, expired_at from "event_outbox" where status in ('WAITING', 'FAILED')  order by id desc limit 1000
) as newest
where ((ordering_key collate "C") > '' and ordering_key is not null) and expired_at between statement_timestamp() and created_at + make_interval(secs => $life_min))))
        then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end as state, false as is_paused
from "event_outbox"
where status in ('WAITING', 'FAILED') and id >= $first_id and true and id not in (select unnest($skipped))
order by id
limit $span
    ) as rows
    offset 0
), outboxd_keys as materialized (
    select keys.key, head.id as head, head.id = keys.first as has_head, keys.ids
    from (
        select key, min(id) as first, array_agg(id) filter (where is_due) as ids
        from outboxd_span
        where key is not null
        group by key
        having min(id) = min(id) filter (where is_due)
    ) as keys
    cross join lateral (
select id, id = keys.first or (status <> 'DEAD' and (case
    when expired_at is not null and (expired_at between '1971-01-01' and statement_timestamp()) then 'expired'
    when $max_age is not null
        and status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and created_at >= '1971-01-01'
        and ((coalesce(fail_count, 0) = 0 and (octet_length(last_error) > 0 and last_retried_at between '1971-01-01' and available_at) is not true) and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $drain_age - 0)
                then 'tried'
            else 'due'
        end
    when available_at > statement_timestamp() then
        case
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60))
        and ($max_age is null or $max_age > $life_min)
        and (expired_at is null or expired_at not between '1971-01-01' and created_at + make_interval(secs => $life_min))
        and (ordering_key is null or not ((ordering_key collate "C") in (select ordering_key collate "C"
from (
    select ordering_key, created_at, expired_at from "event_outbox" where status in ('WAITING', 'FAILED')  order by id desc limit 1000
) as newest
where ((ordering_key collate "C") > '' and ordering_key is not null) and expired_at between statement_timestamp() and created_at + make_interval(secs => $life_min))))
        then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))) as is_due
from "event_outbox" as outbox
where (ordering_key collate "C") between keys.key and keys.key and ordering_key is not null and status in ('WAITING', 'FAILED', 'DEAD') and id not in (select unnest($confirmed))
order by (ordering_key collate "C"), id
limit 1
    ) as head
    where head.is_due
), outboxd_wanted as (
    select id from outboxd_span where key is null and is_due
    union all
    select unnest(ids) from outboxd_keys where has_head
), outboxd_heads as materialized (
    select array_agg(id::bigint) as ids, array_agg(key::text) as keys
    from (select id, key from outboxd_span where key is null and is_due union all select head, key from outboxd_keys) as free
)
select
    claimed.*,
    summary.*,
    case when row_number() over () = 1 then (select ids from outboxd_heads) end as head_ids,
    case when row_number() over () = 1 then (select keys from outboxd_heads) end as head_keys
from (
    select
        count(*) as span_rows,
        count(*) filter (where state in ('backing_off', 'scheduled')) as scheduled_rows,
        max(id)::bigint as last_id,
        min(id) filter (where state in ('young', 'tried'))::bigint as first_early
    from outboxd_span
) as summary
left join (
select outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $headers_max and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= '1971-01-01' then created_at::timestamptz end as created_at,
case
    when isfinite(expired_at) and expired_at >= '1971-01-01' then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end as expires_in_ms,
false as over_max_age,
status = 'FAILED' as failed,
least(coalesce(fail_count, 0), 2147483647)::integer as fail_count,
convert_to(left(last_error, 1000), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as last_error,
octet_length(payload) as payload_length,
case when octet_length(payload) <= $payload_max and fits then payload end as payload,
case
    when status = 'FAILED' and isfinite(available_at) and isfinite(last_retried_at) then
        greatest(0, extract(epoch from available_at - last_retried_at))
    else 0
end::float8 as last_backoff,
hashtextextended(
    concat_ws(
        ' ', outbox.event_id, outbox.event_type, outbox.exchange, '/', outbox.routing_key,
        case when outbox.created_at is null then outbox.payload::text end
    ) collate "C",
    hashfloat8extended(coalesce(date_part('epoch', outbox.created_at), 0), 0)
) as identity, bytes, (case when ((ordering_key collate "C") > '' and ordering_key is not null) then ordering_key end collate "C")::text as key
from (
select id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at, last_error, (
    coalesce(case when octet_length(payload) <= $payload_max then octet_length(payload) end, 0)::bigint
    + case when headers is null then 0 else coalesce((
    select bytes
        + 640 * least(greatest(octet_length(bare) - octet_length(replace(replace(bare, '{', ''), '[', '')) - 1, 0), 2000)
        + (least(octet_length(bare) - octet_length(replace(bare, ',', '')), 2000) ^ 2)::bigint / 4
    from (
        select octet_length(whole) as bytes, case
            when octet_length(whole) - octet_length(replace(whole, ',', '')) < 128
                and octet_length(whole) - octet_length(replace(replace(whole, '{', ''), '[', '')) < 8
                then whole
            else regexp_replace(whole, E'"(?:[^"\\\\]|\\\\.)*"', '', 'g')
        end as bare
        from (select headers::text collate "C" as whole offset 0) as stored
        where octet_length(whole) <= $headers_max
        offset 0
    ) as measured
), 0) end
) as bytes
from "event_outbox"
where id = any(array(select id from outboxd_wanted)) and status in ('WAITING', 'FAILED') and (case
    when expired_at is not null and (expired_at between '1971-01-01' and statement_timestamp()) then 'expired'
    when $max_age is not null
        and status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $max_age)
        and created_at >= '1971-01-01'
        and ((coalesce(fail_count, 0) = 0 and (octet_length(last_error) > 0 and last_retried_at between '1971-01-01' and available_at) is not true) and available_at >= statement_timestamp() - make_interval(secs => $max_age)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $max_failures then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $drain_age - 0)
                then 'tried'
            else 'due'
        end
    when available_at > statement_timestamp() then
        case
            when status = 'FAILED' and (fail_count > 0 or last_retried_at is not null) then 'backing_off'
            when status = 'WAITING' and last_error is not null then 'backing_off'
            else 'scheduled'
        end
    when status = 'WAITING'
        and created_at > statement_timestamp() - make_interval(secs => $min_age - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($min_age, 60))
        and ($max_age is null or $max_age > $life_min)
        and (expired_at is null or expired_at not between '1971-01-01' and created_at + make_interval(secs => $life_min))
        and (ordering_key is null or not ((ordering_key collate "C") in (select ordering_key collate "C"
from (
    select ordering_key, created_at, expired_at from "event_outbox" where status in ('WAITING', 'FAILED')  order by id desc limit 1000
) as newest
where ((ordering_key collate "C") > '' and ordering_key is not null) and expired_at between statement_timestamp() and created_at + make_interval(secs => $life_min))))
        then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $drain_age - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))
order by id
limit $rows_max
for no key update skip locked
) as outbox, lateral (select bytes <= $share as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null
) as claimed on true;
-- For example: $max_age = NULL, $max_failures = '3', $drain_age = '0.012186711', $min_age = '0', $life_min = '0.02', $first_id = '-9223372036854775808', $skipped = '{}', $span = '80', $confirmed = '{}', $headers_max = '1048576', $payload_max = '16777216', $rows_max = '80', $share = '104857'

select
    claimed.number,
    unfinished.id::bigint
from unnest($keys, $locked) with ordinality as claimed (key, locked, number)
cross join lateral (
    select id
    from "event_outbox" as outbox
    where (ordering_key collate "C") between claimed.key and claimed.key and ordering_key is not null
        and status in ('WAITING', 'FAILED', 'DEAD')
        and (id is not null or not false)
        and id not in (select unnest($confirmed))
    order by (ordering_key collate "C"), id
    limit claimed.locked + 1
) as unfinished;
-- For example: $keys = '{order-1,order-2,order-0}', $locked = '{22,21,21}', $confirmed = '{}'


-- ==== After the broker's confirms, the relay marks the events and commits.

update "event_outbox" as outbox
set status = 'PUBLISHED',
    published_at = clock_timestamp(),
    last_retried_at = clock_timestamp(),
    last_error = null
where outbox.id = any($ids) and (status in ('WAITING', 'FAILED')) is true
    and not (
    false and exists (
        select
        from "event_outbox" as other
        where other.id between outbox.id and outbox.id and other.status in ('WAITING', 'FAILED')
        order by other.id
        offset 1
    )
)
returning coalesce(status = 'PUBLISHED', false);
-- For example: $ids = '{4,3,5}'

commit;
