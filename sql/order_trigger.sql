-- These statements install the trigger that keeps the order of a key (schema/0028_order_at_commit.sql), and find the set-ups
-- that defeat it. The SQL that `init --print` writes contains the parts, so they follow the rules of functions.sql.
-- The parts refer to `outbox`, which is the table's oid, and to `orderer`, which is the oid of the trigger's function.

-- part: is_orderer
-- True if a row of pg_proc is the function of such a trigger, whichever table it was made for.
strpos(prosrc, 'outboxd.ordered_') > 0

-- part: trigger_argument
-- Yields the name of the table's sequence, or null if the column owns it, so that the trigger's function can look it up.
(
    select (pg_identify_object('pg_class'::regclass, seqrelid, 0)).identity
    {id_sequence outbox} and seqrelid is distinct from pg_get_serial_sequence(attrelid::regclass::text, 'id')::regclass
)

-- part: has_order_trigger
-- True if the table has the trigger, with the `argument` that `trigger_argument` yields. The catalog stores a zero byte after an argument.
exists (
    select
    from pg_trigger
    where tgrelid = outbox and tgfoid = orderer and tginitdeferred
        and tgargs = coalesce(convert_to(argument, getdatabaseencoding()) || decode('00', 'hex'), '')
)

-- part: install_order_trigger
-- Gives the function to the table's owner, and creates the trigger unless the table has it. An earlier trigger is dropped,
-- such as one from before the table was renamed. This is PL/pgSQL for {after} in the statement `replace`.
-- PostgreSQL refuses a new type for a column that a trigger's condition names. So only a partitioned table, into which each
-- published row is inserted again, has the status in that condition.
-- Locks: the table against writers, and also against readers if a trigger is dropped.
declare
    orderer constant oid := to_regprocedure(prefix || {orderer});
    argument constant text := {trigger_argument};
begin
{give_to_owner orderer}
if not {has_order_trigger} then
    for existing in
        select tgname, tgrelid::regclass
        from pg_trigger
        join pg_proc on pg_proc.oid = tgfoid
        where tgrelid in (select outbox union select relid from pg_partition_tree(outbox))
            and tgparentid = 0 and {is_orderer}
    loop
        execute concat('drop trigger ', quote_ident(existing.tgname), ' on ', existing.tgrelid);
    end loop;
    execute concat(
        'create constraint trigger ', (select quote_ident(proname) from pg_proc where oid = orderer),
        ' after insert on ', outbox::regclass, ' deferrable initially deferred for each row',
        ' when (new.ordering_key <> '''' and current_setting(''outboxd.keep_ids'', true) is distinct from ''on''',
        (select ' and new.status = ''WAITING''' from pg_class where oid = outbox and relkind = 'p'),
        ') execute function ', orderer::regproc, '(', quote_literal(argument), ')'
    );
end if;
end;

-- part: order_obstacles
-- Lists the set-ups that keep the trigger from working. Each has its `cause`, and a `remedy` that introduces the
-- `statement`. The statement is null if the catalog does not show what to run.
select cause, remedy, statement
from (
    select oid, concat(relnamespace::regnamespace, '.', quote_ident(relname)) as name, relowner, relkind,
        relrowsecurity and relforcerowsecurity as forces_policies
    from pg_class
    where oid = outbox
) as relation
left join lateral (select seqrelid, seqcache, seqincrement, attidentity, drawn {id_sequence relation.oid}) as ids on true
cross join lateral (
    select
        concat('foreign key ', conname, ' of table ', conrelid::regclass, ' refers to the id, which the trigger may change'),
        'give the referring column an index, and let the key follow the id; this locks both tables while it checks their rows:',
        concat(
            'alter table ', conrelid::regclass, ' drop constraint ', quote_ident(conname),
            ', add constraint ', quote_ident(conname), ' ',
            regexp_replace(
                pg_get_constraintdef(pg_constraint.oid),
                '( ON UPDATE (RESTRICT|SET NULL|SET DEFAULT))?(?= ON DELETE| DEFERRABLE| NOT VALID|$)', ' ON UPDATE CASCADE'
            )
        )
    from pg_constraint
    join pg_attribute on attrelid = confrelid and attnum = any(confkey)
    where pg_constraint.oid in (select tgconstraint from pg_trigger where tgrelid = relation.oid)
        and confrelid = relation.oid and conparentid = 0 and attname = 'id' and confupdtype <> 'c'
    union all
    select
        'no index begins with id, so a commit may read the whole table', 'run:',
        concat('create index concurrently on ', name, ' (id)')
    where relkind = 'r' and not exists (
        select
        from pg_index
        join pg_attribute on attrelid = indrelid and attnum = indkey[0]
        where indrelid = relation.oid and attname = 'id' and indisvalid and indpred is null
            and pg_index_column_has_property(indexrelid, 1, 'orderable')
    )
    union all
    select
        'row security is forced on the table''s owner, and may hide events from the trigger',
        'let no role that the policies must restrict own the table, and run:',
        concat('alter table ', name, ' no force row level security')
    from pg_roles
    where pg_roles.oid = relowner and forces_policies and not (rolsuper or rolbypassrls)
    union all
    select
        'the column id has no sequence as its default',
        'give the column id a default from one sequence, and let all writers leave their ids to that default', null
    where seqrelid is null
    union all
    select
        concat('sequence ', seqrelid::regclass, ' has a cache of ', seqcache, ' ids for each session'), 'run:',
        concat('alter sequence ', seqrelid::regclass, ' cache 1')
    where seqcache > 1
    union all
    select
        concat('sequence ', seqrelid::regclass, ' counts down'),
        'give the sequence a positive increment, and restart it above the highest id', null
    where seqincrement < 0
    union all
    -- An application that takes blocks of ids would repeat ids if the increment were lowered first.
    select
        concat('sequence ', seqrelid::regclass, ' steps by ', seqincrement, ', so that writers can take blocks of ids from it'),
        'let the application leave its ids to the table (in JPA, with GenerationType.IDENTITY), deploy that, and only then run:',
        concat('alter sequence ', seqrelid::regclass, ' increment by 1')
    where seqincrement > 1 and attidentity <> 'a'
    union all
    select
        'the default of the column id looks its sequence up by the search path', 'run:',
        concat('alter table ', name, ' alter id set default nextval(', quote_literal(seqrelid::regclass), ')')
    where drawn ~ 'text[)]::regclass[)]$'
    union all
    select
        concat('the table''s owner may not use sequence ', seqrelid::regclass), 'run:',
        concat('grant usage on sequence ', seqrelid::regclass, ' to ', relowner::regrole)
    where not has_sequence_privilege(relowner, seqrelid, 'usage')
    union all
    select
        'the table''s owner may not update it', 'run:', concat('grant select, update on ', name, ' to ', relowner::regrole)
    where not (has_table_privilege(relowner, relation.oid, 'select') and has_table_privilege(relowner, relation.oid, 'update'))
    union all
    select distinct
        concat('the table''s owner may not use schema ', used.relnamespace::regnamespace), 'run:',
        concat('grant usage on schema ', used.relnamespace::regnamespace, ' to ', relation.relowner::regrole)
    from pg_class as used
    where used.oid in (relation.oid, seqrelid) and not has_schema_privilege(relation.relowner, used.relnamespace, 'usage')
    union all
    select
        concat('function ', proname, ' does not run as the table''s owner'), 'as that function''s owner or a superuser, run:',
        concat(
            'alter function ', orderer::regprocedure,
            case when prosecdef then ' owner to ' || relowner::regrole else ' security definer' end
        )
    from pg_proc
    where pg_proc.oid = orderer and (proowner <> relowner or not prosecdef)
    union all
    (
        select
            concat('trigger ', tgname, ' is disabled on ', tgrelid::regclass), 'run:',
            concat('alter table ', name, ' enable trigger ', quote_ident(tgname))
        from pg_trigger
        where tgrelid = any({partition_tree relation.oid}) and tgfoid = orderer and tgenabled not in ('O', 'A')
        limit 1
    )
) as obstacles (cause, remedy, statement)

-- part: has_keys
-- True if an unfinished event has an ordering key, or with {reads_newest}, one of the newest 1,000 events. If row security
-- may hide events from the role, it is also true if an index of the keys has ever had an entry.
-- Index: the partial index on key and id, and the primary key. Locks: none.
(
    select true
    from {table}
    where {has_key} and status in ('WAITING', 'FAILED', 'DEAD')
    order by (ordering_key collate "C"), id
    limit 1
) is true
or {reads_newest} and exists (
    select from (select ordering_key from {table} order by id desc limit 1000) as newest where {has_key}
)
or row_security_active(outbox) and exists (
    select
    from (
        select indexrelid as index
        from pg_index
        where indrelid = any({partition_tree outbox}) and pg_get_expr(indpred, indrelid) ~ 'ordering_key'
        offset 0
    ) as of_keys
    where {has_had_entries}
)

-- part: refuse_obstacles
-- Fails if events have keys in a set-up that defeats the trigger. This is PL/pgSQL for {before} in the statement `replace`.
declare
    orderer constant oid := to_regprocedure(prefix || {orderer});
begin
for existing in
{order_obstacles}
loop
    exit when not ({has_keys});
    raise object_not_in_prerequisite_state using message = concat(
        'table ', outbox::regclass, ' cannot keep the order of an ordering key, because ', existing.cause,
        '; no function was changed; ', concat_ws(' ', existing.remedy, existing.statement)
    );
end loop;
end;

-- name: run_pending
-- Runs the trigger for the events that this transaction has written so far. Until then, PostgreSQL refuses to alter the table.
do {outer}
declare
    pending text;
begin
for pending in
    select concat(connamespace::regnamespace, '.', quote_ident(conname))
    from pg_trigger
    join pg_constraint on pg_constraint.oid = tgconstraint
    join pg_proc on pg_proc.oid = tgfoid
    where tgrelid = to_regclass({table_name}) and tginitdeferred and {is_orderer}
loop
    execute concat('set constraints ', pending, ' immediate; set constraints ', pending, ' deferred');
end loop;
end
{outer};

-- name: install
-- Runs {statement}, which is the part `install_order_trigger`, with the variables of the statement `replace`.
do {outer}
declare
    outbox constant oid := to_regclass({table_name});
    prefix constant text := (select relnamespace::regnamespace || '.' from pg_class where oid = outbox);
    existing record;
begin
{statement}
end
{outer};

-- name: state
-- Returns a row for each obstacle, or one row without a `cause`. `append_locks` is true if the append function locks its key,
-- as that of outboxd 0.2 does.
-- Reads the catalog only.
-- $table text: the table's quoted name
-- $orderer text: the signature of the trigger's function, without a schema
-- $append text: the signature of the append function, without a schema
select
    {has_order_trigger} and exists (
        select from (select * from pg_proc where oid = orderer offset 0) as ours {installed} where served = outbox
    ) as is_installed,
    exists (
        select from (select * from pg_proc where oid = appender offset 0) as ours {installed} where {locks_key}
    ) as append_locks,
    obstacles.*
from (
    select
        oid as outbox,
        to_regprocedure(relnamespace::regnamespace || '.' || $orderer)::oid as orderer,
        to_regprocedure(relnamespace::regnamespace || '.' || $append)::oid as appender
    from pg_class
    where oid = to_regclass($table)
    offset 0
) as given
cross join lateral (select {trigger_argument} as argument) as of_trigger
left join lateral ({order_obstacles}) as obstacles on true

-- name: keys_are_used
-- Returns the result of `has_keys`.
select {has_keys} from (select to_regclass({table_name})::oid as outbox) as given

-- name: keep_ids
-- Keeps the trigger from running for the rows that this transaction inserts. A relay moves the rows of a source one batch
-- after another, so their ids are in order already.
set local outboxd.keep_ids = 'on'
