//! Puts a claim's locking statements together, and lists the claim's choices. This file does no I/O.
//!
//! To add a [`Choice`], write its SQL as a part in `sql/`, add the variant, and say when it holds and which part it
//! replaces. No two choices may replace the same part. If the new part reads the table, its header must name the index.
//! If it has a parameter, pass the value in `PostgresQueries::query`.
//!
//! The tests plan a new variant without being told of it: `cargo test --test it database::plans::statements` with each
//! variant, and `database::slow::plans` with each combination. They give a parameter a value by its type, unless
//! `tests/it/database/plans/forms.rs` has one.

use crate::config::Settings;
use crate::outbox::sql::{Filling, Fillings, Prepared, Statement, claim, parts};

use super::batch::ClaimRequest;

/// Declares an enum with the list `ALL` of its variants, from which none can be missing.
macro_rules! listed {
    ($(#[$about:meta])* enum $name:ident { $($(#[$about_variant:meta])* $variant:ident,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$about_variant])* $variant,)* }

        impl $name {
            #[allow(dead_code, reason = "only the tests need some of these lists")]
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];
        }
    };
}

listed! {
    /// A change to each statement that `PostgresQueries::query` sends. It costs time, so a claim has it only if needed.
    enum Choice {
        /// The claim leaves out the events of paused destinations.
        Paused,
        /// The search for short-lived events reads only recent ids. That makes planning slower, so only a session that
        /// keeps its plans has it.
        ShortLivedBound,
        /// The claim says of each event whether it is older than `max_age`. Parsing that test slows a small claim.
        MaxAge,
    }
}

impl Choice {
    fn holds(self, config: &Settings, request: &ClaimRequest, prepared: &Prepared) -> bool {
        match self {
            Self::Paused => !request.paused.beginnings.is_empty(),
            Self::ShortLivedBound => prepared.is_for_long() && !config.min_age.is_zero(),
            Self::MaxAge => config.max_age.is_some(),
        }
    }

    /// Returns the parts that this choice replaces, each with its replacement.
    fn replacements(self) -> Vec<(Statement, Statement)> {
        match self {
            Self::Paused => vec![(parts::IS_PAUSED, parts::PAUSED), (parts::DUE, parts::DUE_UNLESS_PAUSED)],
            Self::ShortLivedBound => vec![(parts::KEY_HAS_SHORT_LIVED, parts::KEY_HAS_LATER_SHORT_LIVED)],
            Self::MaxAge => vec![(parts::OVER_MAX_AGE, parts::IS_OVER_MAX_AGE)],
        }
    }
}

/// The choices of one claim.
#[derive(Debug, Clone)]
pub(crate) struct Choices(pub(crate) Vec<Choice>);

impl Choices {
    pub(super) fn of(config: &Settings, request: &ClaimRequest, prepared: &Prepared) -> Self {
        Self(Choice::ALL.iter().copied().filter(|choice| choice.holds(config, request, prepared)).collect())
    }

    /// Returns the choices as facts, because not every statement has every part that they replace.
    pub(crate) fn facts(&self) -> Fillings {
        let mut facts = Fillings::default();
        for (part, replacement) in self.0.iter().flat_map(|choice| choice.replacements()) {
            facts.add(part.name, replacement);
        }
        facts
    }
}

listed! {
    /// Says what a locking statement reads of its rows.
    enum Reads {
        /// The statement returns the events themselves.
        Events,
        /// The statement returns only ids, so that it does not fail on a row that cannot be read.
        OnlyIds,
    }
}

impl Reads {
    /// Returns the statement that selects from the locking query `lock`.
    fn around(self, lock: Statement) -> Statement {
        let outer = match self {
            Self::Events => claim::LOCK_AND_FETCH,
            Self::OnlyIds => claim::LOCK_IDS,
        };
        outer.with("lock", lock)
    }

    /// Returns the expression by which a search reads a row's ordering key.
    fn span_key(self) -> Filling {
        match self {
            Self::Events => parts::REAL_KEY.into(),
            // A damaged key would make the whole span fail. So every due row is locked, and the order of the keys is
            // checked afterwards.
            Self::OnlyIds => "null::text".into(),
        }
    }
}

listed! {
    /// Says how a statement finds the rows that it locks. A search reads a span first, and returns its summary too.
    enum Lock {
        /// A search of the next unfinished rows, in id order.
        SearchById,
        /// A search of the next of the rows that were found to be due when the claim began, in id order.
        SearchAmongDue,
        /// A search of the rows that have recently become due.
        SearchByDueTime,
        /// A search of the given rows, and of the first events of the given keys.
        SearchOfHeads,
        /// The due rows in a range of ids.
        InRange,
        /// The given rows, if they are still due.
        AmongDue,
        /// The newest due rows.
        Newest,
        /// The next due rows of the given keys.
        Keys,
        /// The due rows with the given event ids.
        Events,
    }
}

impl Lock {
    pub(crate) fn statement(self, reads: Reads) -> Statement {
        let lock_wanted = |is_wanted| reads.around(claim::LOCK_WANTED.with("is_wanted", is_wanted));
        let search = |span: Statement, head| {
            claim::SEARCH
                .with("span", span.with("span_key", reads.span_key()))
                .with("head", head)
                .with("claimed", lock_wanted(parts::FOUND))
        };
        match self {
            Self::SearchById => search(claim::SPAN_BY_ID.with("among", true), claim::HEAD_IN_TABLE),
            Self::SearchAmongDue => {
                search(claim::SPAN_BY_ID.with("among", parts::AMONG_DUE), claim::HEAD_IN_TABLE)
            }
            Self::SearchByDueTime => search(claim::SPAN_BY_DUE_TIME, claim::HEAD_IN_TABLE),
            Self::SearchOfHeads => search(claim::SPAN_OF_HEADS, claim::HEAD_IN_SPAN),
            Self::InRange => lock_wanted(parts::IN_RANGE),
            Self::AmongDue => lock_wanted(parts::AMONG_DUE),
            Self::Newest => reads.around(claim::NEWEST),
            Self::Keys => reads.around(claim::KEYS),
            Self::Events => reads.around(claim::EVENTS),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::config::OnDead;
    use crate::outbox::sql::{Capabilities, Statements};

    /// Only the first of two such choices would have an effect.
    #[test]
    fn no_two_choices_replace_the_same_part() {
        let mut replaced = HashSet::new();
        for (part, _) in Choice::ALL.iter().flat_map(|choice| choice.replacements()) {
            assert!(replaced.insert(part.name), "the part {} is replaced twice", part.name);
        }
    }

    /// The renderer does not report a fact without effect.
    #[test]
    fn each_replacement_of_each_choice_changes_a_locking_statement() {
        let config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        let table = Statements::new(&config.database, OnDead::Block, Capabilities::default());
        let texts = |facts: Fillings| {
            let text = |lock: &Lock| lock.statement(Reads::Events).text_with(&[&facts, &table.facts]);
            Vec::from_iter(Lock::ALL.iter().map(text))
        };
        for (part, replacement) in Choice::ALL.iter().flat_map(|choice| choice.replacements()) {
            let replaced = texts(Fillings::default().with(part.name, replacement));
            assert!(
                replaced != texts(Fillings::default()),
                "no locking statement has the part {}",
                part.name
            );
        }
    }
}
