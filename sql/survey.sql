-- These statements examine a source without moving any row. They serve `status`, the metrics, `check` and a dry run.
-- The placeholders and parts are those of source.sql.

-- name: describe_each
-- Returns the `description` of each given table, with the values of {written_at} and {times}. Locks: none.
-- The OFFSET makes the server look each table up by itself, so that it never reads a whole catalog.
-- $oids oid[]
-- $sources text[]: the quoted names. The statement fails if the role may not use the schema of one
-- $pendings text[]: the setting pending of each table
-- $orders text[]: the setting order_by of each table
select table_oid, description.*, {written_at_column} as written_at, {time_columns} as times
from (
    select table_oid, name::regclass::oid as source_oid, pending, order_by
    from unnest($oids, $sources, $pendings, $orders) as listed (table_oid, name, pending, order_by)
    offset 0
) as given
cross join lateral ({description} offset 0) as description

-- part: written_at_column
-- Yields the column that gives a row's age if the source has no setting created_at, or the word null. Columns that look
-- like deadlines are avoided, because a time in the future would make every backlog look new.
coalesce(
    (
        select quote_ident(attname)
        from pg_attribute
        cross join lateral (
            select lower(attname) = any (regexp_split_to_array(lower(given.order_by), '[",[:space:]]'))
        ) as it (orders)
        where attrelid = given.source_oid
            and atttypid in ('timestamptz'::regtype, 'timestamp'::regtype)
            and (orders or attnotnull and attname !~* 'expir|until|deadline' or attname ~* 'creat|occur|insert')
        order by orders desc, attname ~* 'creat|occur|insert' desc, attnum
        limit 1
    ),
    'null'
)

-- part: time_columns
-- Yields an expression for an array of all times in a row. A timestamp without time zone is read both in the session's
-- zone and as UTC, which many frameworks write whatever zone the server has.
(
    select format('array[%s]::timestamptz[]', string_agg(
        quote_ident(attname) || case atttypid when 'timestamp'::regtype then format(', %I at time zone %L', attname, 'UTC') else '' end,
        ', '
    ))
    from pg_attribute
    where attrelid = given.source_oid
        and atttypid in ('timestamptz'::regtype, 'timestamp'::regtype)
        and has_column_privilege(attrelid, attnum, 'select')
)

-- name: count
-- Returns the number of pending rows, and the age of the oldest one in seconds.
-- $unlistable text[]: the row versions that `is_pending` skips. They count as pending
select pending + cardinality($unlistable) as pending, {age oldest} as oldest
from (
    select
        count(*) as pending,
        min(coalesce({source_created_at}, nullif(greatest({written_at}::timestamptz, {first_real_time}), {first_real_time}))) as oldest
    from {source}
    where {is_pending}
) as counted

-- name: late
-- Counts the rows, among the first pending ones, that were pending already $late_after seconds ago. The result is null if
-- none of them has a time of writing. {was_pending} is the condition `pending` with the clock set back by that time.
-- A guess at the column for the time of writing would cause false alarms. So a row counts as written at the latest of its
-- {times} that has passed, allowing a minute for the application's clock.
-- Index: as in `source::list`.
-- $late_after float8
-- $rows_max int8
select case
    when count(*) = 0 or count(outboxd_written_at) > 0 then
        count(*) filter (where outboxd_was_pending and outboxd_written_at < now() - make_interval(secs => $late_after))
end
from (
    select
        (
            select max(outboxd_time)
            from unnest({times} || ({created_at})::timestamptz) as outboxd_time
            where outboxd_time between {first_real_time} and now() + interval '1 minute'
        ) as outboxd_written_at,
        ({was_pending}) as outboxd_was_pending
    from {source}
    where {is_pending}
    order by {order_by}
    limit $rows_max
) as first_rows

-- name: grants
-- Returns the GRANT statements that the role lacks for moving rows, for each given table that needs any. UPDATE on any
-- column counts here, because planning `done` later shows whether the right columns are granted. Locks: none.
-- $oids oid[]
-- $sources text[]: the quoted names
-- $schemas text[]: the schema of each table
-- $outbox text: the outbox's quoted name
-- $deletes bool: whether `done` deletes; locking a row needs UPDATE even then
-- $has_ids bool: whether the source gives event ids, so that an event may have to be replaced
with ours as materialized (select {oid_of $outbox} as outbox)
select table_oid, grants
from ours
cross join unnest($oids, $sources, $schemas) as given (table_oid, name, schema)
cross join lateral (
    select array_agg(format('grant %s on %s to %I', privileges, object, current_user) order by place) as grants
    from (
        select place, object, string_agg(privilege, ', ') as privileges
        from (
            values
                (1, format('schema %I', given.schema), 'usage', has_schema_privilege(given.schema, 'usage')),
                (2, given.name, 'select', has_table_privilege(table_oid, 'select')),
                (2, given.name, 'update', has_any_column_privilege(table_oid, 'update')),
                (2, given.name, 'delete', not $deletes or has_table_privilege(table_oid, 'delete')),
                (3, $outbox, 'insert', has_any_column_privilege(outbox, 'insert')),
                (3, $outbox, 'delete', not $has_ids or has_table_privilege(outbox, 'delete'))
            union all
            select 4, 'sequence ' || seqrelid::regclass, 'usage', has_sequence_privilege(seqrelid, 'usage, update')
            {from_id_sequence outbox} and attidentity = ''
        ) as needed (place, object, privilege, is_held)
        where not is_held
        group by place, object
    ) as missing
) as of_table
where grants is not null

-- name: condition_plan
-- Returns the plan for finding the rows that match a condition. If `source::by_ctid` has run first, the plan has a
-- sequential scan only if no index can find the rows.
explain (verbose, format json) select ctid from {source} where ({expression})

-- name: measured_plan
-- Runs {statement}, and returns its plan with the rows and pages that each scan has read.
explain (analyze, buffers, timing off, verbose, format json) {statement}

-- name: find_contradictions
-- Makes the planner look for conditions that contradict each other, which `immutable_plan` relies on.
set local constraint_exclusion = on

-- name: immutable_plan
-- Tests whether an expression is immutable, as an index requires, without the privileges for creating an index. The two
-- conditions below contradict each other, but the planner can prove that only for an immutable expression. So the plan
-- has a Result node and no scan if the expression is immutable.
explain (format json) select from {source} where num_nulls(({expression})) < 0 and num_nulls(({expression})) > 0

-- name: family
-- Lists the source, its partitions, and the tables that inherit from it.
-- $source text: the source's quoted name
with recursive family (oid) as (
    select $source::regclass::oid
    union
    select inhrelid from pg_inherits join family on inhparent = family.oid
)
select nspname::text as schema, relname::text as name
from family
join pg_class using (oid)
join pg_namespace on pg_namespace.oid = relnamespace

-- name: indexes
-- Lists the first column and the predicate of the given tables' B-tree indexes. Each such pair comes with the tables that
-- have it.
-- $tables text[]: quoted names
-- $schemas text[]: the schema of each table
-- $names text[]: the name of each table, without its schema
select
    pg_get_indexdef(indexrelid, 1, false) as first_column,
    coalesce(pg_get_expr(indpred, indrelid), 'true') as predicate,
    array_agg(given.quoted) as tables
from unnest($tables, $schemas, $names) as given (quoted, schema, name)
join pg_index on indisvalid and indrelid = (
    select oid
    from pg_class
    where relname = given.name::name and relnamespace = (select oid from pg_namespace where nspname = given.schema::name)
)
join pg_class on pg_class.oid = indexrelid and relam = (select oid from pg_am where amname = 'btree')
group by 1, 2

-- name: spelling_plan
-- Returns a plan whose output has the server's own spelling of an expression, so that two expressions can be compared.
explain (verbose, format json) select {expression} from {source} where false

-- name: pending_index
-- Creates an index on the pending rows. The relay never runs this statement, but suggests it to the operator.
create index {concurrently}on {source} ({index_columns}){index_predicate}

-- name: describe_done
-- Returns the `done_description` of each given table. Locks: none that outlast the statement.
-- $oids oid[]
-- $assignments text[]: for each table a JSON object, with the expression that `done` assigns to each column
-- $pendings text[]: the setting pending of each table
select table_oid, description.*
from unnest($oids, $assignments, $pendings) as given (table_oid, assignments, pending)
cross join lateral ({done_description}) as description

-- part: done_description
-- Reads from the catalog what the statement `after_done` needs to simulate the operator's `done` on the table in the row
-- `given`. Each result column except the first fills that statement's placeholder of the same name.
with columns as (
    select
        attnum, attname, attnotnull, attgenerated, expression,
        format_type(atttypid, atttypmod) as type,
        coalesce(pg_get_expr(adbin, adrelid), 'null') as definition
    from pg_attribute
    left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
    left join json_each_text(given.assignments::json) as assigned (name, expression) on name::name = attname
    where attrelid = table_oid and attnum > 0 and not attisdropped
), triggers as (
    -- The bits of tgtype stand for FOR EACH ROW, BEFORE and UPDATE.
    select lower(pg_get_triggerdef(pg_trigger.oid) || prosrc) as definition
    from pg_trigger
    join pg_proc on pg_proc.oid = tgfoid
    where tgrelid = any ({partition_tree table_oid})
        and tgtype & 19 = 19 and tgenabled <> 'D'
), constraints (is_violated, name) as (
    select format('(%s) is false', pg_get_expr(conbin, conrelid)), format('the check constraint %I', conname)
    from pg_constraint
    where conrelid = table_oid and contype = 'c'
    union all
    select format('num_nulls(%I) = 1', attname), format('the not-null constraint of column %I', attname)
    from columns
    where attnotnull and expression is not null
)
select
    -- The operator's `done` may rely on a trigger to change the column that ends a row's pending state. That is assumed
    -- if a BEFORE UPDATE trigger mentions a column that the condition `pending` uses.
    exists (
        select
        from triggers, columns
        where strpos(lower(given.pending), lower(attname)) > 0 and strpos(triggers.definition, lower(attname)) > 0
    ) as depends_on_trigger,
    (select quote_ident(relname) from pg_class where oid = table_oid) as own_name,
    string_agg(quote_ident(attname), ', ') filter (where expression is not null) as assigned_columns,
    string_agg(
        case
            when expression is null then quote_ident(attname)
            when lower(expression) = 'default' then format('(%s)::%s as %I', definition, type, attname)
            else format('(%s)::%s as %I', expression, type, attname)
        end,
        ', '
    ) as with_assigned,
    string_agg(
        case attgenerated when '' then quote_ident(attname) else format('(%s)::%s as %I', definition, type, attname) end,
        ', '
    ) as with_generated,
    -- The constraints are checked only if the table has no BEFORE UPDATE trigger, because such a trigger may change the
    -- row so that it meets them.
    coalesce(
        (
            select 'case ' || string_agg(format('when %s then %L', is_violated, name), ' ' order by name) || ' end'
            from constraints
            where not exists (select from triggers)
        ),
        'null'
    ) as violated
from columns

-- name: after_done
-- Computes the given rows as `done` would leave them, and writes nothing.
select
    coalesce(bool_or(({pending})), false) as stays_pending,
    min(({violated})::text) as violated,
    -- The relay does not read this column. Without it, the planner would drop the assignments that `pending` does not
    -- need, and miss their errors.
    sum(num_nulls({assigned_columns})) as null_values
from (
    select {with_generated}
    from {given_rows}
    cross join lateral (select {with_assigned} from {source} where {is_given} offset 0) as outboxd_assigned
) as {own_name}

-- name: value_plan
-- Plans one of the operator's expressions by itself, so that an error can name its setting. Selecting ctid too makes
-- the server reject an aggregate such as max(id), which could not be used for moving rows either.
explain select ctid, ({expression})::{type} from {source}

-- name: order_plan
-- Plans the source's setting `order_by` by itself, so that an error can name that setting.
explain select ctid from {source} order by {order_by}

-- name: done_plan
-- Plans the source's setting `done` by itself, so that an error can name that setting.
explain update {source} set {done} where false

-- name: are_large_objects
-- Returns whether the payload of every given row is the oid of a large object, but has a type other than oid, such as
-- text. The statement stops at the first payload that is not. COALESCE turns a domain into its base type.
select not exists (
    select
    from {given_rows}
    left join lateral (
        select coalesce(({payload}), null) as value from {source} where {is_given} offset 0
    ) as payload on true
    where case
        when pg_typeof(value) = 'oid'::regtype or value::text collate "C" !~ '^[0-9]{1,10}$' then true
        when value::text::int8 > 4294967295 then true
        else not exists (select from pg_largeobject_metadata where oid = value::text::oid)
    end
)

-- name: last_rows
-- Returns the last rows in `order_by` order, pending or not. {reversed} is that order with each direction reversed, so
-- that an index can be read backwards.
-- $rows_max int8
select {row_version} as outboxd_row, ({pending}) is true as outboxd_is_pending
from {source}
order by {reversed}
limit $rows_max

-- name: be_brief
-- Bounds `last_rows` for `check`. Without an index on `order_by`, that statement reads the table's whole history.
set local statement_timeout = '2s'

-- name: preview
-- Returns the given rows as a claim would fetch them after they were moved. Rows that would be scheduled are left out,
-- unless {even_if_not_due} is true. min_age leaves out no row, because an event's age may begin only with the move.
-- `outboxd_fault` says why a row cannot be moved, which matters for a row that is not pending.
-- If several rows are given, a large payload is left out, so that the result stays small. `fits` is then false.
-- The join with `unfilled` supplies null for each column of the outbox that a source does not fill.
-- $rows text[]: row versions
with outboxd_moved as (
    select
        0 as id, event.*, 'WAITING' as status, 0 as fail_count, null::text as last_error,
        null::timestamptz as last_retried_at, outboxd_number, {event_fault} as outboxd_fault,
        cardinality($rows) = 1 or coalesce(octet_length({payload_text}), 0) <= 65536 as fits
    from {given_rows}
    cross join lateral (select {source_event} from {source} where {is_given} offset 0) as event
)
select fetched.*
from (select) as one
left join {table} as unfilled on false
cross join lateral (
    select {fetched}, outboxd_number, outboxd_fault, fits
    from outboxd_moved as outbox
    where {even_if_not_due} or {state} <> 'scheduled'
) as fetched
order by outboxd_number
