//! The statements of `sql/` as texts that a server accepts, with a sample for each placeholder that the code fills in.

pub type Texts = &'static [(&'static str, &'static str)];

pub const STATEMENTS: Texts = include!(concat!(env!("OUT_DIR"), "/statements.rs"));
const PARTS: Texts = include!(concat!(env!("OUT_DIR"), "/parts.rs"));

/// A sample for each placeholder that the code fills in. `topic::name` stands for that statement. A key may begin with
/// `topic.`, and then holds for that topic only.
const SAMPLES: Texts = &[
    ("adopt.examples", "min(min(status)) over ()"),
    ("adopt.pending", "true"),
    ("adopt.values", "status"),
    ("among", "{among_due}"),
    ("append", "outbox_append"),
    ("applies", "{retryable_or_scheduled} and {skippable}"),
    ("behind", "sequence::behind"),
    ("beyond", ">"),
    ("changed_rows", "{rows_by_ctid {column}}"),
    ("cancel", "outbox_cancel"),
    ("canceller", "'outbox_cancel(text)'"),
    ("channel", "outboxd"),
    ("claim_max_idle_ms", "1"),
    ("claimed", "select from event_outbox where {found}"),
    ("column", "payload"),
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
    ("head", "claim::head_in_table"),
    ("holding", "'WAITING'"),
    ("id_bytes", "8"),
    ("index", "event_outbox_keys"),
    ("inner", "$inner$"),
    ("is_new", "{is_new_outbox}"),
    ("is_paused", "{paused} and {due_unless_paused}"),
    ("is_wanted", "{in_range}"),
    ("last", "max"),
    ("last_error_max", "100"),
    ("last_retried_at_rounding", "0.5"),
    ("lock", "claim::newest"),
    ("loose_ids", "true"),
    ("milliseconds", "1"),
    ("name", "prepared"),
    ("note", "coalesce({retry_note}, {skip_note})"),
    ("order_trigger.statement", "null;"),
    ("outer", "$outer$"),
    ("over_max_age", "false"),
    ("payload_text", "payload"),
    ("payload_type", "text"),
    ("policies", "id > 0"),
    ("reads_newest", "true"),
    ("replays", "event_outbox_replays"),
    ("schema", "app"),
    ("second", "2"),
    ("sequence", "event_outbox_id_seq"),
    ("session.statement", "select"),
    ("signature", "outbox_append"),
    ("span", "claim::span_by_id"),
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
    ("span_key", "ordering_key"),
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

/// A statement whose placeholders are filled in.
#[derive(Default)]
pub struct Filled {
    /// Each parameter stands in this text as its name and type between two NUL characters.
    pub text: String,
    /// The names of the parts and statements that were filled in.
    pub sections: Vec<&'static str>,
}

/// Fills in the placeholders of a text from the file `topic`. The samples in `own` take precedence over the usual ones.
pub fn filled(text: &str, topic: &str, own: &[(&'static str, &'static str)]) -> Filled {
    // The statements of survey.sql have the placeholders of source.sql.
    let topic = topic.replace("survey", "source");
    let mut whole = Filled::default();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        whole.text += before;
        let (placeholder, after_placeholder) = after.split_once('}').unwrap_or_default();
        let (name, column) = placeholder.split_once(' ').unwrap_or((placeholder, ""));
        let sample = find(own, name).or(find(SAMPLES, &format!("{topic}.{name}")));
        let Some(entry) = sample.or(find(PARTS, name)).or(find(SAMPLES, name)) else {
            whole.text += "{";
            rest = after;
            continue;
        };
        let (section, value) = find(STATEMENTS, entry.1).unwrap_or(entry);
        let inner = filled(&value.replace("{column}", column), &topic, own);
        whole.text += &inner.text;
        whole.sections.push(section);
        whole.sections.extend(inner.sections);
        rest = after_placeholder;
    }
    whole.text += rest;
    whole
}

/// Numbers the parameters of a command, and returns the name and the type of each.
pub fn numbered(command: &str) -> (String, Vec<(&str, &str)>) {
    let (mut sql, mut parameters) = (String::new(), Vec::new());
    for (place, piece) in command.split('\0').enumerate() {
        if place % 2 == 0 {
            sql += piece;
        } else {
            parameters.push(piece.split_once(' ').unwrap());
            sql += &format!("${}", parameters.len());
        }
    }
    (sql, parameters)
}

pub fn find<'a>(texts: &[(&'a str, &'a str)], name: &str) -> Option<(&'a str, &'a str)> {
    texts.iter().find(|it| it.0 == name).copied()
}
