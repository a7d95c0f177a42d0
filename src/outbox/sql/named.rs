//! Lets the code refer to a statement's parameters and columns by name. PostgreSQL itself only numbers parameters.

use std::sync::Arc;

use postgres::types::{FromSqlOwned, ToSql, Type};
use postgres::{GenericClient, Row};

/// The parameter types that a statement's header may declare, each paired with its array type.
static TYPES: [(Type, Type); 9] = [
    (Type::INT8, Type::INT8_ARRAY),
    (Type::INT4, Type::INT4_ARRAY),
    (Type::FLOAT8, Type::FLOAT8_ARRAY),
    (Type::TEXT, Type::TEXT_ARRAY),
    (Type::VARCHAR, Type::VARCHAR_ARRAY),
    (Type::BOOL, Type::BOOL_ARRAY),
    (Type::BYTEA, Type::BYTEA_ARRAY),
    (Type::OID, Type::OID_ARRAY),
    (Type::TIMESTAMPTZ, Type::TIMESTAMPTZ_ARRAY),
];

/// Builds [`Values`] with a syntax like that of a struct's fields: `values![ids, rows_max = 64]`.
macro_rules! values {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($($name:ident $(= $value:expr)?),* $(,)?) => {
        $crate::outbox::sql::Values::default()$(.with(stringify!($name), values!(@value $name $($value)?)))*
    };
}

/// Defines a struct that holds the position of each named column. A statement with many rows then looks up each name
/// only once.
macro_rules! columns {
    ($type:ident: $($name:ident),* $(,)?) => {
        struct $type { $($name: usize),* }

        impl $type {
            /// Looks up the positions in `row`. A missing column causes an error only when it is read.
            fn of(row: &postgres::Row) -> Self {
                let at = |name| row.columns().iter().position(|column| column.name() == name).unwrap_or(usize::MAX);
                Self { $($name: at(stringify!($name))),* }
            }
        }
    };
}

/// Builds a struct from the row's columns that have the names of its fields: `from_row!(row => Point { x, y; z: 0 })`.
/// If a column cannot be read, the enclosing function returns the error.
macro_rules! from_row {
    ($row:ident => $type:ident { $($name:ident),* $(; $($others:tt)*)? }) => {
        $type { $($name: $row.try_get(stringify!($name))?,)* $($($others)*)? }
    };
}
pub(crate) use {columns, from_row, values};

/// The values of a statement's parameters.
#[derive(Clone, Default)]
pub(crate) struct Values<'a> {
    all: Vec<(&'static str, Arc<dyn ToSql + Sync + Send + 'a>)>,
    /// The names of the values that the statement must use. A debug build asserts that it does.
    own: Vec<&'static str>,
}

impl<'a> Values<'a> {
    pub(crate) fn with(mut self, name: &'static str, value: impl ToSql + Sync + Send + 'a) -> Self {
        self.all.push((name, Arc::new(value)));
        self.own.push(name);
        self
    }

    /// Adds values that several statements share, and that this statement need not use. If a name is already present,
    /// the existing value takes precedence.
    pub(crate) fn or(mut self, shared: &Values<'a>) -> Self {
        self.all.extend_from_slice(&shared.all);
        self
    }

    /// Returns the statement with numbered parameters, and the value and type of each parameter in that order.
    pub(crate) fn bind(&self, statement: &str) -> (String, Vec<(&(dyn ToSql + Sync), Type)>) {
        let (text, parameters) = numbered(statement);
        let is_used = |name: &&str| parameters.iter().any(|(used, _)| used == name);
        debug_assert!(self.own.iter().all(is_used), "not all of {:?} are used in: {text}", self.own);

        let bound = |(name, kind)| match self.all.iter().find(|(given, _)| *given == name) {
            Some((_, value)) => (&**value as _, kind),
            // The client rejects a bool for the type void, so a missing value is an error and never a null.
            None => (&false as _, Type::VOID),
        };
        (text, parameters.into_iter().map(bound).collect())
    }
}

/// Numbers the parameters that `build.rs` has marked, and lists their names and types.
pub(crate) fn numbered(statement: &str) -> (String, Vec<(&str, Type)>) {
    let mut text = String::with_capacity(statement.len());
    let mut parameters = Vec::new();
    let mut pieces = statement.split('\0');
    while let Some(sql) = pieces.next() {
        text.push_str(sql);
        let Some((name, kind)) = pieces.next().and_then(|marker| marker.split_once(' ')) else { break };
        let parameter = (name, type_named(kind).unwrap_or(Type::VOID));
        let index = parameters.iter().position(|known| *known == parameter).unwrap_or(parameters.len());
        if index == parameters.len() {
            parameters.push(parameter);
        }
        text.push_str(&format!("${}", index + 1));
    }
    (text, parameters)
}

/// Puts `constant` in the place of a statement's only parameter.
pub(crate) fn with_constant(statement: &str, constant: &str) -> String {
    let around_markers: Vec<&str> = statement.split('\0').step_by(2).collect();
    around_markers.join(constant)
}

/// Puts an empty array in the place of each parameter. All parameters of the statement must be arrays.
///
/// The subquery hides the array from the planner. A condition that is known to match no row would let it scan any
/// partial index, from end to end.
pub(crate) fn with_empty_arrays(statement: &str) -> String {
    let piece = |(place, text): (usize, &str)| match text.split_once(' ') {
        Some((_, kind)) if place % 2 == 1 => format!("((select array[]::{kind})::{kind})"),
        _ => text.into(),
    };
    statement.split('\0').enumerate().map(piece).collect()
}

fn type_named(name: &str) -> Option<Type> {
    let (element, array) = TYPES.iter().find(|(element, _)| element.name() == name.trim_end_matches("[]"))?;
    Some(if name.ends_with("[]") { array.clone() } else { element.clone() })
}

/// Adds methods for statements with named parameters to a client or a transaction. Each method runs its statement in
/// one round trip, without preparing it, so that it works through a transaction pooler. The statement is a
/// finished text, or a `Statement` that needs no facts.
pub(crate) trait ClientExt: GenericClient {
    fn rows(
        &mut self,
        statement: impl Into<String>,
        values: Values<'_>,
    ) -> Result<Vec<Row>, postgres::Error> {
        let (text, parameters) = values.bind(&statement.into());
        self.query_typed(&text, &parameters)
    }

    /// Runs a statement that must return exactly one row.
    fn row(&mut self, statement: impl Into<String>, values: Values<'_>) -> Result<Row, postgres::Error> {
        let (text, parameters) = values.bind(&statement.into());
        self.query_typed_one(&text, &parameters)
    }

    /// Runs a statement that must return exactly one row, and returns the row's first column.
    fn value<T: FromSqlOwned>(
        &mut self,
        statement: impl Into<String>,
        values: Values<'_>,
    ) -> Result<T, postgres::Error> {
        self.row(statement, values)?.try_get(0)
    }

    /// Returns how many rows the statement changed.
    fn changed(&mut self, statement: impl Into<String>, values: Values<'_>) -> Result<u64, postgres::Error> {
        let (text, parameters) = values.bind(&statement.into());
        self.execute_typed(&text, &parameters)
    }
}

impl<C: GenericClient> ClientExt for C {}
