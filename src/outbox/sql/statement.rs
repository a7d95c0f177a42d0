//! Fills in the placeholders of a statement. No other code may do that, and this file knows no particular statement.
//!
//! A placeholder such as `{due}` gets the first of these that has its name:
//! 1. a choice of the caller, made with [`Statement::with`];
//! 2. a fact, such as the table's name, which many statements share and none has to use;
//! 3. a part of `sql/`.
//!
//! So a choice or a fact can stand for a part, however deeply that part is nested. Within the replacement, the name
//! means the part again. The form `{name TEXT}` also replaces `{column}` in the replacement with `TEXT`.

use std::borrow::Cow;
use std::ptr;

use super::PARTS;

/// A statement or a part of `sql/`, with the choices that have been made for its placeholders.
#[derive(Debug, Clone)]
pub(crate) struct Statement {
    pub(crate) name: &'static str,
    template: Cow<'static, str>,
    choices: Fillings,
}

/// The replacement for a placeholder.
#[derive(Debug, Clone)]
pub(crate) enum Filling {
    /// The text is never scanned for placeholders, because a table's name or an operator's SQL may look like one.
    Text(String),
    /// The placeholders of this statement or part are filled in too.
    Statement(Statement),
}

/// Replacements for placeholders, by their names.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fillings(Vec<(Cow<'static, str>, Filling)>);

/// A statement in which every placeholder is filled in.
#[derive(Debug, Default)]
pub(crate) struct Rendered {
    pub(crate) text: String,
    /// The names of the statements and parts that the text consists of. Their headers name the text's indexes.
    pub(crate) sections: Vec<&'static str>,
}

impl Statement {
    pub(crate) const fn new(name: &'static str, template: &'static str) -> Self {
        Self { name, template: Cow::Borrowed(template), choices: Fillings(Vec::new()) }
    }

    /// Makes a statement of text from the files in `sql/schema`. No user's text may be part of `template`.
    pub(crate) fn of_schema(template: impl Into<Cow<'static, str>>) -> Self {
        Self { name: "a file of sql/schema", template: template.into(), choices: Fillings::default() }
    }

    /// Chooses the replacement for the placeholder `name`, which the statement or one of its parts must have.
    pub(crate) fn with(self, name: &'static str, choice: impl Into<Filling>) -> Self {
        Self { choices: self.choices.with(name, choice), ..self }
    }

    /// Returns the text of a statement that needs no facts.
    pub(crate) fn text(&self) -> String {
        self.text_with(&[])
    }

    /// Returns the statement's text. Among the `facts`, the earlier ones take precedence.
    ///
    /// An unfilled placeholder or a choice without effect is a bug. The result is then no SQL, so the server rejects
    /// it. Some callers expect errors, so the bug is also logged, and the tests' harness looks for that line.
    pub(crate) fn text_with(&self, facts: &[&Fillings]) -> String {
        let rendered = self.render(facts);
        debug_assert!(rendered.is_ok(), "{rendered:?}");
        match rendered {
            Ok(rendered) => rendered.text,
            Err(bug) => {
                log::error!("{bug}; please report it");
                bug
            }
        }
    }

    pub(crate) fn render(&self, facts: &[&Fillings]) -> Result<Rendered, String> {
        let mut renderer =
            Renderer { facts, open: Vec::new(), used: Vec::new(), output: Rendered::default() };
        match renderer.write_statement(Open { statement: self, placeholder: "", argument: String::new() }) {
            Ok(()) => Ok(renderer.output),
            Err(fault) => Err(format!("outboxd has a bug in the statement {}: {fault}", self.name)),
        }
    }
}

impl Fillings {
    pub(crate) fn with(mut self, name: impl Into<Cow<'static, str>>, filling: impl Into<Filling>) -> Self {
        self.add(name, filling);
        self
    }

    pub(crate) fn add(&mut self, name: impl Into<Cow<'static, str>>, filling: impl Into<Filling>) {
        self.0.push((name.into(), filling.into()));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Filling> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, filling)| filling)
    }
}

impl From<Statement> for String {
    fn from(statement: Statement) -> Self {
        statement.text()
    }
}

impl From<Statement> for Filling {
    fn from(statement: Statement) -> Self {
        Self::Statement(statement)
    }
}

impl From<String> for Filling {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&String> for Filling {
    fn from(text: &String) -> Self {
        Self::Text(text.clone())
    }
}

impl From<&str> for Filling {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<bool> for Filling {
    fn from(value: bool) -> Self {
        Self::Text(value.to_string())
    }
}

struct Renderer<'a> {
    facts: &'a [&'a Fillings],
    /// The statements and parts that are being written, the outermost first.
    open: Vec<Open<'a>>,
    /// The choices that have had an effect.
    used: Vec<&'a Filling>,
    output: Rendered,
}

struct Open<'a> {
    statement: &'a Statement,
    /// The name of the placeholder that the statement replaces.
    placeholder: &'a str,
    /// The text for `{column}`.
    argument: String,
}

impl<'a> Renderer<'a> {
    fn write_statement(&mut self, open: Open<'a>) -> Result<(), String> {
        let statement = open.statement;
        self.output.sections.push(statement.name);
        self.open.push(open);
        self.write(&statement.template)?;
        self.open.pop();

        for (name, choice) in &statement.choices.0 {
            if !self.used.iter().any(|used| ptr::eq(*used, choice)) {
                return Err(format!("the choice for {{{name}}} has no effect"));
            }
        }
        Ok(())
    }

    fn write(&mut self, template: &'a str) -> Result<(), String> {
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('{') {
            self.output.text.push_str(before);
            if let Some(placeholder) = Placeholder::parse(after) {
                self.write_placeholder(&placeholder)?;
                rest = placeholder.rest;
            } else {
                self.output.text.push('{');
                rest = after;
            }
        }
        self.output.text.push_str(rest);
        Ok(())
    }

    fn write_placeholder(
        &mut self,
        &Placeholder { name, argument, .. }: &Placeholder<'a>,
    ) -> Result<(), String> {
        if let ("column", Some(open)) = (name, self.open.last()) {
            self.output.text.push_str(&open.argument);
            return Ok(());
        }
        let statement = match self.choice_or_fact(name) {
            Some(Filling::Text(text)) => {
                self.output.text.push_str(text);
                return Ok(());
            }
            Some(Filling::Statement(statement)) => statement,
            None => part(name).ok_or_else(|| format!("nothing fills the placeholder {{{name}}}"))?,
        };

        // The argument may have placeholders of the statement in which it stands, so it is filled in first.
        let start = self.output.text.len();
        self.write(argument)?;
        let argument = self.output.text.split_off(start);
        self.write_statement(Open { statement, placeholder: name, argument })
    }

    fn choice_or_fact(&mut self, name: &str) -> Option<&'a Filling> {
        for open in self.open.iter().rev() {
            if let Some(choice) = open.statement.choices.get(name) {
                self.used.push(choice);
                return Some(choice);
            }
            if open.placeholder == name {
                return None;
            }
        }
        self.facts.iter().find_map(|facts| facts.get(name))
    }
}

fn part(name: &str) -> Option<&'static Statement> {
    PARTS.get(PARTS.binary_search_by_key(&name, |part| part.name).ok()?)
}

struct Placeholder<'a> {
    name: &'a str,
    argument: &'a str,
    /// The text after the placeholder.
    rest: &'a str,
}

impl<'a> Placeholder<'a> {
    /// Reads the placeholder from the text after a `{`. Returns `None` if the brace belongs to the SQL, as it does in
    /// `'{DEAD}'` and in a regular expression.
    fn parse(text: &'a str) -> Option<Self> {
        let (name, rest) = text.split_at(text.find(|c: char| !c.is_ascii_lowercase() && c != '_')?);
        if name.is_empty() || !rest.starts_with([' ', '}']) {
            return None;
        }
        let mut depth = 1;
        let (argument, rest) = rest.split_once(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            depth == 0
        })?;
        Some(Self { name, argument: argument.trim_start(), rest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sql(template: &'static str) -> Statement {
        Statement::new("test", template)
    }

    #[test]
    fn a_choice_goes_before_a_fact_and_a_fact_before_a_part() {
        let facts = Fillings::default().with("first_real_time", "fact");
        let deadline = |statement: Statement, facts: &[&Fillings]| {
            let text = statement.text_with(facts);
            text.split(' ').nth(2).unwrap().to_owned()
        };
        assert_eq!(deadline(sql("{is_overdue}"), &[]), "'1971-01-01'");
        assert_eq!(deadline(sql("{is_overdue}"), &[&facts]), "fact");
        assert_eq!(deadline(sql("{is_overdue}").with("first_real_time", "choice"), &[&facts]), "choice");
    }

    #[test]
    fn a_replacement_may_use_the_part_that_it_replaces() {
        let statement = sql("{first_real_time}").with("first_real_time", sql("date {first_real_time}"));
        assert_eq!(statement.text(), "date '1971-01-01'");
    }

    #[test]
    fn nested_statements_may_choose_for_the_same_name() {
        let inner = sql("b({statement}, {other})").with("statement", "c");
        assert_eq!(sql("a({statement})").with("statement", inner).with("other", "d").text(), "a(b(c, d))");
    }

    #[test]
    fn an_argument_is_passed_on_and_reaches_no_other_part() {
        let facts = Fillings::default().with("outer", sql("{inner {column}.id}{inner}"));
        let facts = facts.with("inner", sql("[{column}]"));
        assert_eq!(sql("{outer row}").text_with(&[&facts]), "[row.id][]");
    }

    #[test]
    fn a_text_is_not_scanned_and_other_braces_are_sql() {
        let facts =
            Fillings::default().with("a", "{b}{a}{column}").with("b", "{a").with("c", sql("({column})"));
        for (template, expected) in [
            ("", ""),
            ("{a}{b}", "{b}{a}{column}{a"),
            ("{c {a}}", "({b}{a}{column})"),
            ("'{}' '{DEAD}' '{a,b}' -{2} {{b}} {", "'{}' '{DEAD}' '{a,b}' -{2} {{a} {"),
        ] {
            assert_eq!(sql(template).text_with(&[&facts]), expected, "{template}");
        }
    }

    #[test]
    fn an_unfilled_placeholder_and_a_choice_without_effect_are_bugs() {
        for (statement, expected) in [
            (sql("{due}"), "nothing fills the placeholder {last_retried_at_rounding}"),
            (sql("{a}").with("a", "1").with("b", "2"), "the choice for {b} has no effect"),
            (sql("{a}").with("a", "1").with("a", "2"), "the choice for {a} has no effect"),
            (sql("{a}{b}").with("a", sql("1").with("b", "2")), "the choice for {b} has no effect"),
        ] {
            let bug = statement.render(&[]).unwrap_err();
            assert_eq!(bug, format!("outboxd has a bug in the statement test: {expected}"));
        }
    }
}
