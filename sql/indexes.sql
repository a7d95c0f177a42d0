-- These parts keep a statement on the index that its header names, whatever other indexes and statistics the table has.
--
-- A backlog usually meets the statistics of a good day, which say that no event waits. Every index that fits a condition
-- on status then seems free, such as an earlier poller's index on (status, created_at). A statement that takes such an
-- index reads the whole backlog, to find a few rows.
--
-- So every query on the outbox has an ORDER BY with the columns of its index, even if nobody needs the order. The
-- transaction has disabled all sorts (`session::by_index`, `claim::begin`), and no other index returns that order.
--   * The query compares those columns with BETWEEN or ANY. After `=`, the planner would drop the column from the ORDER BY.
--     A lookup of ids does not compare the status with `=` either, because an index on (status, id) then has the order too.
--   * The ORDER BY names the table's column, as in `outbox.id`, if the result has a cast of that column.
--   * An aggregate reads from a subquery that has the ORDER BY.
--   * UPDATE and DELETE have no ORDER BY, so they hide the status from the planner, with the parts below.
--
-- Another index with the same order can still be chosen, and `outboxd check` names one that would be slow.
-- tests/it/database/plans checks the plan of every statement on the outbox against the statement's header.

-- part: of_id
-- True if a row of `outbox` has the given id.
outbox.id between {column} and {column}

-- part: rows_by_id
-- True if a row of `outbox` has one of the given ids, and its status meets the condition {column}. An UPDATE or DELETE
-- writes `{changed_rows CONDITION}`, for which `Column::changed_rows` chooses this part, `rows_by_ctid` or `rows_by_status`. A
-- statement that may change PUBLISHED rows goes by ctid only in a table without partitions (`Column::changed_history`).
-- No index fits a condition that is wrapped in IS TRUE, which leaves the primary key.
-- $ids int8[]
outbox.id = any($ids) and ({column}) is true

-- part: changed_history
-- Replaces `changed_rows` in a statement that may change PUBLISHED rows. {history_rows} is the part `rows_by_id`,
-- `rows_by_ctid` or `rows_by_status`, whichever `Column::changed_history` has chosen.
{history_rows {column}}

-- part: rows_by_ctid
-- Replaces `rows_by_id` if the table has no index on id but our partial ones, or has partitions by status, or has an
-- index that could be mistaken for the primary key. A query with ORDER BY finds the rows, which costs two more pages a row.
-- The server reads each ctid in every partition that may have the status, so this part must not be used where those
-- partitions hold the history. Another row may have the same ctid there, which is why the id is tested again.
-- Index: the partial index on the ids of unfinished rows, or any other on id.
-- $ids int8[]
outbox.ctid = any(array(select ctid from {table} as found where id = any($ids) and {column} order by found.id))
    and (outbox.id in (select unnest($ids))) is true
    -- IS TRUE would keep the planner from leaving out the partitions of other statuses. So the status is hidden by an
    -- alternative that is never true. Partition pruning sees that, but the test of an index's predicate gives up on an
    -- array of over 100 elements.
    and ({column} or status = all(array_fill(case when false then status end, array[101])))

-- part: rows_by_status
-- Replaces `rows_by_ctid` if the role may read only some columns, and so no ctid. It also does so if any partition or child
-- table may hold unfinished rows, and for PUBLISHED rows whose primary key may begin with the status.
-- This part does not keep the planner from other indexes, and `outboxd check` says so.
-- $ids int8[]
outbox.id = any($ids) and {column}
