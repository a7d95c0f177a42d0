-- These statements recognise and replace the SQL functions that `init` creates. The SQL that `init --print` writes
-- contains several of them, so they avoid backslashes and words that begin with a colon, which migration tools rewrite.

-- part: installed
-- Joins two facts to a row of pg_proc. `served` is the table that the function's body names, or null if that table does
-- not exist. A function of the first release may name its table without the schema.
-- `fingerprint` identifies the body. It leaves out what differs between two copies of one version: the names of the table
-- and its append function, the dollar quotes, and the conversion of the payload. It also leaves out comment lines and white
-- space, because migration tools change those.
cross join regexp_match(prosrc, '(kind |regclass := [^"]*)(("[^"]*")+[.])?(("[^"]*")+)') as named
cross join to_regclass(coalesce(named[2], pronamespace::regnamespace || '.') || named[4]) as served
cross join replace(prosrc, concat(named[2], named[4]), '') as without_table
cross join regexp_replace(without_table, concat('^[ ', chr(9), ']*-{2}.*$'), '', 'gn') as without_comments
cross join translate(without_comments, concat(' ', chr(9), chr(10), chr(13)), '') as without_spaces
cross join regexp_replace(
    without_spaces,
    '[$]name[0-9]*[$]|return".*append"'
        || '|kind,(payload(::jsonb?)?|convert_to[(]payload,''UTF8''[)]|coalesce[(]payload,[(]null::[)][.]payload[)]),',
    '',
    'g'
) as code
cross join left(encode(sha256(convert_to(code, 'UTF8')), 'hex'), 16) as fingerprint

-- part: locks_key
-- True if the function that `installed` describes takes an advisory lock. A comment does not count.
strpos(code, 'pg_advisory_xact_lock') > 0

-- name: states
-- Describes the database's function for each of the signatures, in their order. `body` is null if there is no such
-- function. `overload` is another function with the same name that accepts the same number of arguments, so that a call
-- could match both.
-- Reads the catalog only.
-- $signatures text[]: our functions' signatures, with quoted names
-- $table text: the table's quoted name
select
    prosrc as body,
    fingerprint,
    named is not null or strpos(prosrc, 'pg_notify(''outboxd_''') > 0 as resembles_ours,
    (select relname::text from pg_class where oid = served and oid is distinct from to_regclass($table)) as other_table,
    {locks_key} as locks_key,
    (
        select concat('alter function ', ours.oid::regprocedure, ' owner to ', relowner::regrole)
        from pg_class
        where oid = to_regclass($table) and relowner <> proowner
    ) as give_to_owner,
    (select substr(setting, 10) from unnest(proconfig) as setting where setting ilike 'timezone=%') as time_zone,
    exists (
        select from pg_trigger where tgrelid = to_regclass($table) and tgfoid = ours.oid and tgenabled in ('O', 'A')
    ) as has_trigger,
    (
        select other.oid::regprocedure::text
        from pg_proc as other
        where (other.proname, other.pronamespace) = (ours.proname, ours.pronamespace)
            and other.oid <> ours.oid
            and other.pronargs >= ours.pronargs - ours.pronargdefaults
            and other.pronargs - other.pronargdefaults <= ours.pronargs
        limit 1
    ) as overload
from unnest($signatures) with ordinality as wanted (signature, place)
-- `offset 0` makes the server look each function up. A join might read all of pg_proc.
left join lateral (select * from pg_proc where oid = to_regprocedure(signature) offset 0) as ours on true
{installed}
order by place

-- name: replace
-- Runs {statement}, which creates or replaces the functions with the {signatures}. CREATE OR REPLACE keeps a function's
-- owner and grants, but resets SECURITY DEFINER and its settings. So each function that existed then gets its old
-- definition back, with the new body.
-- {before} and {after} run in the same block, because psql goes on after an error, and because a `begin` and `commit` of
-- ours would end a migration tool's transaction. {schema} is an empty string if the table's name has no schema.
do {outer}
declare
    prefix constant text := quote_ident(coalesce(nullif({schema}, ''), current_schema())) || '.';
    outbox constant oid := to_regclass(prefix || {table_name});
    functions constant oid[] := array(select to_regprocedure(prefix || signature) from unnest(array[
        {signatures}
    ]) as signature);
    definitions constant jsonb := (
        select jsonb_object_agg(oid::text, split_part(pg_get_functiondef(oid), chr(10) || 'AS ', 1))
        from pg_proc
        where oid = any(functions)
    );
    existing record;
begin
{before}
{statement}
for existing in select value, prosrc from jsonb_each_text(definitions) join pg_proc on oid = key::oid loop
    execute existing.value || ' AS ' || quote_literal(existing.prosrc);
end loop;
{after}
end
{outer};

-- part: refuse_others
-- Fails if one of the functions of `replace` serves another table, whose writers would be redirected, or if its body has
-- none of the {fingerprints} of outboxd's own texts. This is PL/pgSQL for {before}.
for existing in
    select proname, served, fingerprint
    from pg_proc
    {installed}
    where pg_proc.oid = any(functions)
loop
    if existing.served is not null and existing.served is distinct from outbox then
        raise duplicate_function using message = concat(
            'function ', existing.proname, ' belongs to table ', existing.served, ', so table ', {table_name},
            ' cannot have it: check --table, or give this table another name or schema'
        );
    elsif existing.fingerprint not in ({fingerprints}) then
        raise duplicate_function using message = concat(
            'function ', existing.proname, ' has a body that outboxd did not write, so no function was changed: ',
            'drop that function, apply this SQL, and then repeat your edit and its grants'
        );
    end if;
end loop;

-- part: require_text
-- Ends the block if the table's payload is not text, because every append of the printed functions would fail. An error
-- would roll back the columns, indexes and trigger, which are all that an application with its own inserts needs.
-- This is PL/pgSQL for {before}.
if exists (
    select
    from pg_attribute
    join pg_type on pg_type.oid = atttypid
    where attrelid = outbox and attname = 'payload' and typcategory <> 'S'
) then
    raise warning datatype_mismatch using message = concat(
        'the payload of table ', {table_name}, ' is not text, so the append and cancel functions of this file were skipped: ',
        'if you call them, run outboxd init on this table, without --print'
    );
    return;
end if;

-- part: give_to_owner
-- Gives the function with the oid {column} to the table's owner. This is PL/pgSQL for {after}.
for existing in
    select relowner::regrole, relnamespace::regnamespace
    from pg_class
    where oid = outbox and not has_schema_privilege(relowner, relnamespace, 'create')
        and current_setting('is_superuser') = 'off' and relowner <> (select proowner from pg_proc where oid = {column})
loop
    raise invalid_object_definition using message = concat(
        'the owner of table ', outbox::regclass, ' cannot get the function ', {column}::regproc,
        '; run: grant create on schema ', existing.relnamespace, ' to ', existing.relowner
    );
end loop;
execute concat(
    'alter function ', {column}::regprocedure, ' owner to ', (select relowner::regrole from pg_class where oid = outbox)
);

-- part: close_canceller
-- Gives the function {canceller} to the table's owner, as whom it runs. If that function is new, takes from PUBLIC and the
-- visitors' roles the privilege to execute it. This is PL/pgSQL for {after}.
declare
    canceller constant oid := to_regprocedure(prefix || {canceller});
begin
{give_to_owner canceller}
for existing in
    select case grantee when 0 then 'public' else grantee::regrole::text end as visitor
    from pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner)))
    where oid = canceller and (canceller = any(functions)) is not true and grantee <> proowner
        and (grantee = 0 or pg_get_userbyid(grantee) in ({visitor_names}))
loop
    execute concat('revoke all on function ', canceller::regprocedure, ' from ', existing.visitor);
end loop;
end;

-- part: lacks_zone
-- True if one of the columns {column} of the table `outbox` is a timestamp without a time zone.
exists (
    select from pg_attribute where attrelid = outbox and attname in ({column}) and atttypid = 'timestamp'::regtype
)

-- part: require_zone
-- Fails unless both the append and the cancel function have a time zone, because they would otherwise write deadlines or due
-- times in the zone of each caller. This is PL/pgSQL for {before}, in SQL that was printed without the setting time_zone.
if {lacks_zone 'expired_at', 'available_at'} and (
    select count(*) < 2 from pg_proc, unnest(proconfig) as setting where oid = any(functions) and lower(setting) ~ '^timezone='
) then
    raise datatype_mismatch using message = concat(
        'table ', {table_name}, ' has deadlines or due times without a time zone: print this SQL again with ',
        '--time-zone, and name the zone in which the application writes these columns'
    );
end if;

-- part: if_zoneless
-- Runs {statement} if the append function writes a column without a time zone. This is PL/pgSQL for {after}.
if {lacks_zone 'created_at', 'expired_at', 'available_at'} then
{statement}
end if;

-- name: set_zone
-- Lets a function write times without a zone in the given zone, and not in that of its caller.
alter function {signature} set timezone = {zone};

-- name: in_schema
-- Looks up the table's schema and fills it into {statement}, so that the function which {statement} creates works under
-- any search path. This statement is PL/pgSQL, and runs inside `replace`.
execute format({inner}
{statement}{inner}, (
    select '"' || replace(nspname, '"', '""') || '"'
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where pg_class.oid = to_regclass({table_name})
));
