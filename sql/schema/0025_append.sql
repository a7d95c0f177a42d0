-- This function writes an event in the transaction of its caller, who needs INSERT on the table, and returns the event id.
-- It raises SQLSTATE 22023 for an event that the relay could never send.
create or replace function {function}(
    event_type   text,
    payload      {payload_type},
    ordering_key text     default null,
    headers      jsonb    default null,
    expires_in   interval default null,
    available_in interval default null,
    exchange     text     default null,
    routing_key  text     default null,
    event_id     text     default null
) returns text
language plpgsql volatile security invoker
as $body$
#variable_conflict use_variable
declare
    written_at constant timestamptz := clock_timestamp();
    -- This variable converts the event's type to the type of its column, which may be an enum.
    kind {table}.event_type%type;
    -- Each of these digits stands for 5 bits of a ULID.
    digits constant text := '0123456789ABCDEFGHJKMNPQRSTVWXYZ';
    properties constant text[] := array[
        'x-outboxd-priority', 'x-outboxd-correlation-id', 'x-outboxd-reply-to',
        'x-outboxd-content-encoding', 'x-outboxd-content-type'
    ];
    random text;
    bits bit varying;
    fault text := case
        when coalesce(event_type, '') = '' then 'event_type is empty'
        when octet_length(event_type) > 255 then 'event_type has more than 255 bytes'
        when payload is null then 'payload is null'
        -- The server writes bytes like this when it casts them to text.
        when pg_typeof(payload) = 'text'::regtype and starts_with(payload::text, chr(92) || 'x')
            and rtrim(substr(payload::text, 3), '0123456789abcdef') = ''
            and coalesce(headers ->> 'x-outboxd-content-type', '') !~* '^text/(?!([^;]*[+])?json *(;|$))'
            then 'payload is bytes that were cast to hexadecimal text; pass a string, use a bytea column, or for such a text set the content type text/plain'
        when octet_length(ordering_key) > 1024 then 'ordering_key has more than 1024 bytes'
        when jsonb_typeof(headers) <> 'object' then 'headers is not an object'
        when octet_length(exchange) > 200 then 'exchange has more than 200 bytes'
        when octet_length(routing_key) > 255 then 'routing_key has more than 255 bytes'
        when event_id = '' then 'event_id is empty'
        when octet_length(event_id) > 255 then 'event_id has more than 255 bytes'
        when expires_in <= interval '0' then 'expires_in is not positive'
        when expires_in > interval '36500 days' then 'expires_in is more than 36500 days'
        when available_in > interval '36500 days' then 'available_in is more than 36500 days'
        when available_in >= expires_in then 'it would expire before it is available'
    end;
begin
    -- A query is slow, so these three run only for headers that could be wrong.
    if fault is null and headers::text collate "C" ilike '%out%' then
        select min('header ' || name || ' would not keep the payload secret; write x-outboxd-secret')
        into fault
        from jsonb_object_keys(headers) as name
        where translate(lower(name collate "C"), '_', '-') <> 'x-outboxd-secret'
            and regexp_replace(lower(name collate "C"), '[^a-z]', '', 'g') ~ 'outbox.*secr|^x?out[boxd]+s[ecrkt]{4,}$';
        -- An application that sets the mark from a flag gives it to its ordinary events too.
        headers := headers - array(
            select name
            from jsonb_each_text(headers) as entry (name, value)
            where translate(lower(name collate "C"), '_', '-') = 'x-outboxd-secret'
                and coalesce(lower(value collate "C"), 'false') = 'false'
        );
    end if;
    if fault is null and headers ?| properties then
        select min('header ' || name || case
            when name = 'x-outboxd-priority' then
                case when not value @? 'strict $ ? (@.type() == "number" && @ >= 0 && @ <= 255 && @ == @.floor())'
                    then ' is not a whole number from 0 to 255'
                end
            when jsonb_typeof(value) <> 'string' or octet_length(convert_to(value #>> '{}', 'UTF8')) > 255
                then ' is not a string of at most 255 bytes'
            when name = 'x-outboxd-reply-to' and value = '"amq.rabbitmq.reply-to"'
                then ' asks for direct reply-to, which does not work through a relay; name a queue'
        end)
        into fault
        from jsonb_each(headers) as entry (name, value)
        where name = any (properties) and value <> 'null';
    end if;
    if fault is null and (octet_length(headers::text) > 255 or headers ?| array['CC', 'BCC']) then
        -- Every value at every depth, and the bytes that it takes in a message: its type, its length, itself.
        with node as materialized (
            select
                value,
                case jsonb_typeof(value)
                    when 'null' then 1
                    when 'boolean' then 2
                    -- A number that neither an integer nor a double is sure to hold counts as a string.
                    when 'number' then case
                        when value::text ~ '^-?[0-9]{1,40}$' and abs(value::numeric) > 9223372036854775807
                            or value::text !~ '^-?[0-9]{1,40}$' and length(replace(btrim(value::text, '-0.'), '.', '')) > 15
                            or length(value::text) > 309
                            then 5 + length(value::text)
                        else 9
                    end
                    when 'string' then 5 + octet_length(value #>> '{}')
                    when 'array' then 5
                    else 5 + (select coalesce(sum(1 + octet_length(name)), 0) from jsonb_object_keys(value) as name)
                end as bytes
            from jsonb_path_query(headers, 'strict $.**') as value
        )
        select case
            when octet_length(headers::text) > 1048576 then 'headers has more than 1048576 bytes'
            when jsonb_path_exists(headers, 'strict $.**{127 to last} ? (@.type() == "object" || @.type() == "array")')
                then 'headers is nested more than 127 levels deep'
            -- Before node is read: jsonb_path_query takes quadratic time.
            when jsonb_array_length(jsonb_path_query_array(headers, 'strict $.**')) > 2001
                then 'headers has more than 2000 values'
            when exists (
                select
                from node
                cross join lateral jsonb_object_keys(
                    case jsonb_typeof(node.value) when 'object' then node.value else '{}' end
                ) as name
                where octet_length(name) > 255
            ) then 'headers has a name of more than 255 bytes'
            when (select sum(bytes) - 1 from node) > 129872 then 'headers takes more than 129872 bytes in a message'
            when jsonb_path_exists(headers, 'strict $.** ? (@.type() == "number" && @.abs() > 1.7976931348623157e308)')
                then 'headers has a number beyond the range of a 64-bit float'
            when exists (
                select
                from jsonb_path_query(headers, 'strict $.keyvalue() ? (@.key == "CC" || @.key == "BCC").value') as keys
                where jsonb_typeof(keys) <> 'array'
                    or jsonb_path_exists(keys, 'strict $[*] ? (@.type() != "string")')
                    or exists (
                        select
                        from jsonb_array_elements_text(case jsonb_typeof(keys) when 'array' then keys else '[]' end) as key
                        where octet_length(key) > 255
                    )
            ) then 'header CC or BCC is not an array of routing keys'
        end
        into fault;
    end if;
    if fault is not null then
        raise exception using errcode = '22023', message = 'the event could never be sent: ' || fault;
    end if;
    if event_id is null then
        -- 2 bits of nothing, 48 of milliseconds since 1970, 80 random ones: those of a UUID that are not fixed.
        random := replace(gen_random_uuid()::text, '-', '');
        bits := B'00'
            || ('x' || lpad(to_hex(floor(extract(epoch from written_at) * 1000)::bigint), 12, '0'))::bit(48)
            || ('x' || left(random, 12))::bit(48)
            || ('x' || right(random, 8))::bit(32);
        event_id := '';
        for digit in 0..25 loop
            event_id := event_id
                || substr(digits, substring(bits from 5 * digit + 1 for 5)::bit(5)::integer + 1, 1);
        end loop;
    elsif length(event_id) > 26 then
        -- The column may have been made for a ULID, and the server's own error would not name it.
        perform from pg_catalog.pg_attribute
        where attrelid = $name${table}$name$::regclass
            and attname = 'event_id'
            and atttypmod - 4 between 1 and length(event_id) - 1;
        if found then
            raise exception using errcode = '22001', message = 'event_id is too long for its column: '
                || $name$widen it with: alter table {table} alter event_id type text$name$;
        end if;
    end if;
    kind := event_type;
    -- The intervals are added in UTC, where each day has 24 hours, as in the difference of two timestamps.
    insert into {table} (
        event_id, event_type, payload, status, created_at, fail_count,
        ordering_key, headers, exchange, routing_key, expired_at, available_at
    )
    values (
        event_id, kind, {payload_value}, 'WAITING', written_at, 0,
        ordering_key, headers, exchange, routing_key,
        (written_at at time zone 'UTC' + expires_in) at time zone 'UTC',
        (written_at at time zone 'UTC' + available_in) at time zone 'UTC'
    );
    return event_id;
end
$body$;
