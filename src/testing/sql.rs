//! Gives a test the statements of `sql/`, as the product's own code builds them.

use postgres::types::Type;

use crate::config::Settings;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::claim::forms::{Choice, Choices, Lock, Reads};
use crate::outbox::sql::{self, Fillings, Statement};

static STATEMENTS: &[Statement] = include!(concat!(env!("OUT_DIR"), "/statements.rs"));

/// Returns the name of each statement, such as `claim::fetch`.
pub fn names() -> impl Iterator<Item = &'static str> {
    STATEMENTS.iter().map(|statement| statement.name)
}

/// Returns the statement with this name. Any other text is taken as SQL with placeholders.
fn statement(name_or_sql: &'static str) -> Statement {
    let named = STATEMENTS.iter().find(|statement| statement.name == name_or_sql);
    named.cloned().unwrap_or(Statement::new("of a test", name_or_sql))
}

/// Replacements for placeholders.
#[derive(Debug)]
pub struct Facts(Fillings);

impl Facts {
    /// Each sample has a placeholder's name, and then a statement's name or SQL with placeholders.
    pub fn of_samples(samples: &[(&'static str, &'static str)]) -> Self {
        let mut facts = Fillings::default();
        for (name, sample) in samples {
            facts.add(*name, statement(sample));
        }
        Self(facts)
    }

    /// Returns the facts that a relay with these settings finds out about its table.
    ///
    /// # Errors
    /// The database cannot be reached, or the table is no outbox.
    pub fn of_table(settings: &Settings) -> Result<Self> {
        Outbox::with(settings).with_session(|pooled| Ok(Self(pooled.statements.facts.clone())))
    }
}

/// A statement with its choices.
#[derive(Debug, Clone)]
pub struct Form {
    statement: Statement,
    choices: Choices,
    description: String,
    /// The forms for which this is true have each variant of `claim/forms.rs`, but not each combination of them.
    pub is_in_sample: bool,
}

/// The text of a form.
#[derive(Debug)]
pub struct Text {
    /// Each parameter stands in this SQL as its name and type between two NUL characters.
    pub sql: String,
    /// The names of the statements and parts that the SQL consists of, the outermost first.
    pub sections: Vec<&'static str>,
}

impl Form {
    /// Returns the plain form of the statement with this name, or of this SQL with placeholders.
    pub fn of(name_or_sql: &'static str) -> Self {
        Self::new(statement(name_or_sql), name_or_sql.into())
    }

    fn new(statement: Statement, description: String) -> Self {
        Self { statement, choices: Choices(Vec::new()), description, is_in_sample: true }
    }

    /// Returns each statement with which a claim locks its rows.
    pub fn locking() -> Vec<Self> {
        let mut forms = Vec::new();
        for (lock_number, lock) in Lock::ALL.iter().enumerate() {
            for (reads_number, reads) in Reads::ALL.iter().enumerate() {
                let form = Self::new(lock.statement(*reads), format!("Lock::{lock:?}, Reads::{reads:?}"));
                forms.push(Self { is_in_sample: lock_number == 0 || reads_number == 0, ..form });
            }
        }
        forms
    }

    /// Returns this form with each combination of a claim's choices. The first has none, and the last has all.
    pub fn with_choices(&self) -> Vec<Self> {
        let mut combinations = vec![Vec::new()];
        for choice in Choice::ALL {
            for others in combinations.clone() {
                combinations.push([others, vec![*choice]].concat());
            }
        }
        let form = |choices: Vec<Choice>| Self {
            statement: self.statement.clone(),
            description: format!("{} with {choices:?}", self.description),
            is_in_sample: self.is_in_sample && (choices.is_empty() || choices == Choice::ALL),
            choices: Choices(choices),
        };
        combinations.into_iter().map(form).collect()
    }

    /// Names the statement and its choices.
    pub fn description(&self) -> &str {
        &self.description
    }

    /// Fills in the placeholders. Among the `facts`, the earlier ones take precedence.
    ///
    /// # Errors
    /// A placeholder is left unfilled, or a choice has no effect.
    pub fn text(&self, facts: &[&Facts]) -> Result<Text, String> {
        let choices = self.choices.facts();
        let facts = Vec::from_iter([&choices].into_iter().chain(facts.iter().map(|facts| &facts.0)));
        let rendered = self.statement.render(&facts)?;
        Ok(Text { sql: rendered.text, sections: rendered.sections })
    }
}

/// Returns the SQL with numbered parameters, as the server gets it, and the name and the type of each parameter.
pub fn numbered(sql: &str) -> (String, Vec<(&str, Type)>) {
    sql::numbered(sql)
}
