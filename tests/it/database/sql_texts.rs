//! The statements of `sql/` as texts that a server accepts, with a sample for each placeholder that the code fills in.

use std::collections::BTreeSet;

use outboxd::testing::sql::{self, Facts, Form};

pub type Texts = &'static [(&'static str, &'static str)];

/// A sample for each placeholder that the code fills in. `topic::name` stands for that statement. A key may begin with
/// `topic.`, and then holds for that topic only.
const SAMPLES: Texts = &[
    ("adopt.examples", "min(min(status)) over ()"),
    ("adopt.pending", "true"),
    ("adopt.row_time", "created_at"),
    ("adopt.values", "status"),
    ("after", ""),
    ("among", "{among_due}"),
    ("append", "outbox_append"),
    ("applies", "{retryable_or_scheduled} and {skippable}"),
    ("before", ""),
    ("behind", "sequence::behind"),
    ("beyond", ">"),
    ("changed_rows", "{rows_by_ctid {column}}"),
    ("cancel", "outbox_cancel"),
    ("canceller", "'outbox_cancel(text)'"),
    ("channel", "outboxd"),
    ("claim_max_idle_ms", "1"),
    ("columns", "payload"),
    ("condition", "n > 0"),
    ("counts_attempted", "true"),
    ("created_at_rounding", "0.5"),
    ("cutoff", "inbox::cutoff"),
    ("default", "'NEW'"),
    ("direction", "asc"),
    ("ends", "{recent}"),
    ("few_events", "64"),
    ("first", "1 as n"),
    ("function", "outbox_lock_keys"),
    ("functions.statement", "select"),
    ("has_due_indexes", "true"),
    ("holding", "'WAITING'"),
    ("id_bytes", "8"),
    ("index", "event_outbox_keys"),
    ("index_name", "'event_outbox_published_at'"),
    ("inner", "$inner$"),
    ("is_new", "{is_new_outbox}"),
    ("is_wanted", "{in_range}"),
    ("last", "max"),
    ("last_error_max", "100"),
    ("last_retried_at_rounding", "0.5"),
    ("loose_ids", "true"),
    ("milliseconds", "1"),
    ("name", "prepared"),
    ("note", "coalesce({retry_note}, {skip_note})"),
    ("order_trigger.statement", "null;"),
    ("outer", "$outer$"),
    ("payload_text", "payload"),
    ("payload_type", "text"),
    ("policies", "id > 0"),
    ("reads_newest", "true"),
    ("replays", "event_outbox_replays"),
    ("schema", "app"),
    ("schema_name", "'app'"),
    ("second", "2"),
    ("sequence", "event_outbox_id_seq"),
    ("session.statement", "select"),
    ("signature", "outbox_append"),
    ("signatures", "'outbox_append'"),
    ("source.access_mode", "read write"),
    ("source.assigned_columns", "fail_count"),
    ("source.available_at", "available_at"),
    ("source.batch", "'[]'"),
    ("source.batch_bytes", "1"),
    ("source.concurrently", ""),
    ("source.created_at", "created_at"),
    ("source.done", "fail_count = 1"),
    ("source.even_if_not_due", "true"),
    ("source.event_id", "event_id"),
    ("source.event_id_max", "26"),
    ("source.event_type", "event_type"),
    ("source.event_type_type", "text"),
    ("source.exchange", "exchange"),
    ("source.expired_at", "expired_at"),
    ("source.expression", "true"),
    ("source.has_event_ids", "true"),
    ("source.headers", "headers"),
    ("source.id_seed", "'seed'"),
    ("source.index_columns", "id"),
    ("source.index_predicate", " where true"),
    ("source.mark", "{update_valid}"),
    ("source.may_have_triggers", "true"),
    ("source.order_by", "id"),
    ("source.ordering_key", "ordering_key"),
    ("source.outbox_takes_bytes", "false"),
    ("source.own_name", "app"),
    ("source.payload", "payload"),
    ("source.pending", "true"),
    ("source.reversed", "id desc"),
    ("source.routing_key", "routing_key"),
    ("source.row_lock", "for update"),
    ("source.row_name", "id"),
    ("source.schemas", "'app'"),
    ("source.source", "event_outbox"),
    ("source.source_oid", "1"),
    ("source.statement", "select"),
    ("source.template", "'%I'"),
    ("source.times", "array[created_at]"),
    ("source.violated", "null"),
    ("source.was_pending", "true"),
    ("source.with_assigned", "1 as fail_count"),
    ("source.with_generated", "fail_count"),
    ("source.written_at", "created_at"),
    ("span_key", "{real_key}"),
    ("statement", "claim::span_by_id"),
    ("statuses", "'DEAD'"),
    ("table", "event_outbox"),
    ("table_name", "'event_outbox'"),
    ("tables", "source::tables"),
    ("time_zone", "default"),
    ("trials", "(select true), (select false)"),
    ("type", "text"),
    ("up_to", "<="),
    ("value", "'x'"),
    ("zone", "'UTC'"),
];

/// Returns the samples for the statements of the file `topic`.
pub fn samples(topic: &str) -> Facts {
    // The statements of survey.sql have the placeholders of source.sql.
    let prefix = format!("{}.", topic.replace("survey", "source"));
    let of_topic = SAMPLES.iter().filter_map(|(key, sample)| Some((key.strip_prefix(&prefix)?, *sample)));
    Facts::of_samples(&Vec::from_iter(of_topic.chain(SAMPLES.iter().copied())))
}

/// Returns the text of the statement with this name, or of this SQL with placeholders. The samples in `own` take
/// precedence over the usual ones.
pub fn filled(name_or_sql: &'static str, own: &[(&'static str, &'static str)]) -> String {
    let facts = [&Facts::of_samples(own), &samples(topic(name_or_sql))];
    Form::of(name_or_sql).text(&facts).unwrap_or_else(|bug| panic!("{bug}: add a sample to sql_texts.rs")).sql
}

/// Returns the names of the statements, without those that a claim sends only in one of its locking forms.
pub fn beside_locking_forms() -> impl Iterator<Item = &'static str> {
    let forms = Form::locking().into_iter().flat_map(|form| form.with_choices());
    let facts = samples("claim");
    let sections = BTreeSet::from_iter(forms.flat_map(|form| form.text(&[&facts]).unwrap().sections));
    sql::names().filter(move |name| !sections.contains(name))
}

pub fn topic(name: &str) -> &str {
    name.split_once("::").map_or("", |(topic, _)| topic)
}

pub fn find<'a>(texts: &[(&'a str, &'a str)], name: &str) -> Option<(&'a str, &'a str)> {
    texts.iter().find(|it| it.0 == name).copied()
}
