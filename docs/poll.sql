-- The statements of an ordinary poll, as PostgreSQL gets them from a relay on a table that `outboxd init` has made.
-- Each paragraph is one round trip. This file is for reading; `make poll-sql` writes it, and sql/claim.sql explains it.
--
-- On a direct connection, the relay prepares the statements that it repeats. From PostgreSQL 17 on, a claim also sets
-- transaction_timeout to 0. Left out are the checks of a new session, the write probe, and the statements that keep a
-- long claim open.


-- ==== An idle poll finds no unfinished id, and ends.

begin isolation level read committed read write;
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

set local synchronous_commit = off;
commit;


-- ==== A poll that finds a few events locks them without a search.

begin isolation level read committed read write;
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

select outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $1 and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= 'epoch'::timestamptz then created_at::timestamptz end as created_at,
case
    when expired_at = '-infinity' then 0
    when isfinite(expired_at) then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end as expires_in_ms,
false as over_max_age,
status = 'FAILED' as failed,
least(coalesce(fail_count, 0), 2147483647)::integer as fail_count,
convert_to(left(last_error, 1000), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as last_error,
octet_length(payload) as payload_length,
case when octet_length(payload) <= $2 and fits then payload end as payload,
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
) as identity, bytes, ordering_key::text as key
from (
select id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at, last_error, (
    coalesce(case when octet_length(payload) <= $2 then octet_length(payload) end, 0)::bigint
    + coalesce(case when octet_length(headers::text) <= $1 then octet_length(headers::text) end, 0)::bigint
) as bytes
from "event_outbox"
where (id between $3 and $4 and id not in (select unnest($5))) and status in ('WAITING', 'FAILED') and (case
    when expired_at <= statement_timestamp() then 'expired'
    when status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $6)
        and ((coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at)) and available_at >= statement_timestamp() - make_interval(secs => $6)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $7 then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $8 - 0)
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
        and created_at > statement_timestamp() - make_interval(secs => $9 - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($9, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $8 - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))
order by id
limit $10
for no key update skip locked
) as outbox, lateral (select bytes <= $11 as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null;
-- For example: $1 = '1048576', $2 = '16777216', $3 = '4', $4 = '70', $5 = '{}', $6 = NULL, $7 = '3', $8 = '0.012528826', $9 = '0', $10 = '64', $11 = '131072'


-- ==== A poll that finds many events searches. If they have ordering keys, it then checks their order.

begin isolation level read committed read write;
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

with span as materialized (
    select id, key, state, state not in ('backing_off', 'scheduled', 'young', 'tried') and not (is_paused and state = 'due') as is_due
    from (
select id, ordering_key collate "C" as key, case
    when expired_at <= statement_timestamp() then 'expired'
    when status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $1)
        and ((coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at)) and available_at >= statement_timestamp() - make_interval(secs => $1)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $2 then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $3 - 0)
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
        and created_at > statement_timestamp() - make_interval(secs => $4 - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($4, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $3 - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end as state, false as is_paused
from "event_outbox"
where status in ('WAITING', 'FAILED') and id >= $5 and true and id not in (select unnest($6))
order by id
limit $7
    ) as rows
    offset 0
), keys as materialized (
    select keys.key, head.id as head, head.id = keys.first as has_head, keys.ids
    from (
        select key, min(id) as first, array_agg(id) filter (where is_due) as ids
        from span
        where key is not null
        group by key
        having min(id) = min(id) filter (where is_due)
    ) as keys
    cross join lateral (
select id, id = keys.first or (status <> 'DEAD' and (case
    when expired_at <= statement_timestamp() then 'expired'
    when status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $1)
        and ((coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at)) and available_at >= statement_timestamp() - make_interval(secs => $1)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $2 then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $3 - 0)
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
        and created_at > statement_timestamp() - make_interval(secs => $4 - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($4, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $3 - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))) as is_due
from "event_outbox"
where (ordering_key collate "C") between keys.key and keys.key and ordering_key is not null and status in ('WAITING', 'FAILED', 'DEAD') and id not in (select unnest($8))
order by (ordering_key collate "C"), id
limit 1
    ) as head
    where head.is_due
), wanted as (
    select id from span where key is null and is_due
    union all
    select unnest(ids) from keys where has_head
), heads as materialized (
    select array_agg(id::bigint) as ids, array_agg(key::text) as keys
    from (select id, key from span where key is null and is_due union all select head, key from keys) as free
)
select
    claimed.*,
    summary.*,
    case when row_number() over () = 1 then (select ids from heads) end as head_ids,
    case when row_number() over () = 1 then (select keys from heads) end as head_keys
from (
    select
        count(*) as span_rows,
        max(id)::bigint as last_id,
        min(id) filter (where state in ('young', 'tried'))::bigint as first_early
    from span
) as summary
left join (
select outbox.id::bigint,
left(coalesce(event_id::text, ''), 256) as event_id,
left(coalesce(event_type::text, ''), 256) as event_type,
convert_to(left(ordering_key, 256), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as ordering_key,
octet_length(headers::text) as headers_length,
case when octet_length(headers::text) <= $9 and fits then headers::text end as headers,
left(exchange, 256) as exchange,
left(routing_key, 256) as routing_key,
case when isfinite(created_at) and created_at >= 'epoch'::timestamptz then created_at::timestamptz end as created_at,
case
    when expired_at = '-infinity' then 0
    when isfinite(expired_at) then
        greatest(0, floor(1000 * extract(epoch from expired_at - statement_timestamp())))::bigint
end as expires_in_ms,
false as over_max_age,
status = 'FAILED' as failed,
least(coalesce(fail_count, 0), 2147483647)::integer as fail_count,
convert_to(left(last_error, 1000), case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end) as last_error,
octet_length(payload) as payload_length,
case when octet_length(payload) <= $10 and fits then payload end as payload,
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
) as identity, bytes, ordering_key::text as key
from (
select id, event_id, event_type, payload, status, created_at, last_retried_at, expired_at, fail_count,
ordering_key, headers, exchange, routing_key, available_at, last_error, (
    coalesce(case when octet_length(payload) <= $10 then octet_length(payload) end, 0)::bigint
    + coalesce(case when octet_length(headers::text) <= $9 then octet_length(headers::text) end, 0)::bigint
) as bytes
from "event_outbox"
where id = any(array(select id from wanted)) and status in ('WAITING', 'FAILED') and (case
    when expired_at <= statement_timestamp() then 'expired'
    when status = 'WAITING'
        and created_at < statement_timestamp() - make_interval(secs => $1)
        and ((coalesce(fail_count, 0) = 0 and (last_retried_at is null or available_at < last_retried_at)) and available_at >= statement_timestamp() - make_interval(secs => $1)) is not true
        then 'over_max_age'
    when status = 'FAILED' and fail_count >= $2 then 'at_limit'
    when last_retried_at > statement_timestamp() + interval '1 minute'
        and (status = 'FAILED' or last_error is not null)
        and available_at is distinct from 'infinity' then
        case
            when last_retried_at > statement_timestamp()::timestamp + interval '1 minute' then 'due'
            when available_at > statement_timestamp()::timestamp then 'backing_off'
            when last_retried_at >= statement_timestamp()::timestamp - make_interval(secs => $3 - 0)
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
        and created_at > statement_timestamp() - make_interval(secs => $4 - 0)
        and created_at <= statement_timestamp() + make_interval(secs => greatest($4, 60)) then 'young'
    when last_retried_at >= statement_timestamp() - make_interval(secs => $3 - 0)
        and last_retried_at <= statement_timestamp() + interval '1 minute' then 'tried'
    else 'due'
end not in ('backing_off', 'scheduled', 'young', 'tried'))
order by id
limit $11
for no key update skip locked
) as outbox, lateral (select bytes <= $12 as fits) as share
where (select set_config('statement_timeout', '5s', true)) is not null
) as claimed on true;
-- For example: $1 = NULL, $2 = '3', $3 = '0.003925098', $4 = '0', $5 = '-9223372036854775808', $6 = '{}', $7 = '96', $8 = '{}', $9 = '1048576', $10 = '16777216', $11 = '96', $12 = '87381'

select
    claimed.number,
    unfinished.id::bigint
from unnest($1, $2) with ordinality as claimed (key, locked, number)
cross join lateral (
    select id
    from "event_outbox"
    where (ordering_key collate "C") between claimed.key and claimed.key and ordering_key is not null
        and status in ('WAITING', 'FAILED', 'DEAD')
        and (id is not null or not false)
        and id not in (select unnest($3))
    order by (ordering_key collate "C"), id
    limit claimed.locked + 1
) as unfinished;
-- For example: $1 = '{order-1,order-2,order-0}', $2 = '{22,21,21}', $3 = '{}'


-- ==== After the broker's confirms, the settle ends either claim.

update "event_outbox" as outbox
set status = 'PUBLISHED',
    published_at = clock_timestamp(),
    last_retried_at = clock_timestamp(),
    last_error = null
where outbox.id = any($1) and (status in ('WAITING', 'FAILED')) is true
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
-- For example: $1 = '{4,5,6}'

commit;
