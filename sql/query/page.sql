-- One page of an operator's walk through the table: where it ends, and which of its rows match.
-- Parameters, each null for no condition: $1 row ids; $2 LIKE patterns of event types; $3 an ordering key; $4 statuses;
-- $5 least and $6 greatest age in seconds; $7 earliest and $8 latest time of publication, in seconds since 1970; $9 a part
-- of last_error; $10 only rows after this id. Further: $11 the rows of a page; $12 at most so many matches; $13 which
-- index to use; $14 whether a row past its deadline is left; from $15 on, those of the command's own conditions.
-- Index: primary key, or the partial one that $13 names. Locks: none.
--
-- Texts are searched by bytes, because a nondeterministic collation refuses LIKE and strpos. The key is a varchar, which
-- finds the index of a char(n) column, too.
with page as materialized (
    select
        id::bigint, event_type, ordering_key, status, created_at, last_retried_at, expired_at, fail_count, available_at,
        published_at, last_error
    from {table} as outbox
    where ($10 is null or id {beyond} $10)
        and ($1 is null or id = any($1))
        and ($13 <> 'unfinished' or status in ('WAITING', 'FAILED'))
        and ($13 <> 'refused' or status in ('FAILED', 'DEAD'))
        and ($13 <> 'keys' or (status in ('WAITING', 'FAILED', 'DEAD') and (ordering_key collate "C") = $3))
    order by outbox.id {direction}
    limit $11
),
matched as materialized (
    select id, $14 and coalesce(expired_at <= statement_timestamp(), false) as overdue
    from page
    where ($2 is null or (event_type::text collate "C") like any($2))
        and ($3 is null or (ordering_key collate "C") = $3)
        and ($4 is null or status::text = any($4))
        and ($5 is null or created_at <= statement_timestamp() - make_interval(secs => $5))
        and ($6 is null or created_at >= statement_timestamp() - make_interval(secs => $6))
        and ($7 is null or published_at >= to_timestamp($7))
        and ($8 is null or published_at <= to_timestamp($8))
        and ($9 is null or strpos(last_error collate "C", $9) > 0)
        and {applies}
    order by id {direction}
    limit $12
)
select
    {last}(id) as last,
    count(*) as length,
    coalesce(bool_and({ends}), false) as ends,
    array(select id from matched order by id {direction}) as matched,
    array(select id from matched where overdue) as overdue
from page
