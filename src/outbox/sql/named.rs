//! Parameters and columns by name. PostgreSQL knows only their numbers.

use std::sync::Arc;

use postgres::types::{FromSqlOwned, ToSql, Type};
use postgres::{GenericClient, Row};

/// The types that a header may declare, each also as an array.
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

/// [`Values`], written like the fields of a struct: `values![ids, rows_max = 64]`.
macro_rules! values {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($($name:ident $(= $value:expr)?),* $(,)?) => {
        $crate::outbox::sql::Values::default()$(.with(stringify!($name), values!(@value $name $($value)?)))*
    };
}

/// A struct with the positions of these columns, for a statement with too many rows to look each name up again.
macro_rules! columns {
    ($type:ident: $($name:ident),* $(,)?) => {
        struct $type { $($name: usize),* }

        impl $type {
            /// A missing column fails when it is read.
            fn of(row: &postgres::Row) -> Self {
                let at = |name| row.columns().iter().position(|it| it.name() == name).unwrap_or(usize::MAX);
                Self { $($name: at(stringify!($name))),* }
            }
        }
    };
}

/// A struct whose fields are the row's columns of the same names: `from_row!(row => Point { x, y; z: 0 })`. Returns from
/// the function if one cannot be read.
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
    /// Those that the statement is expected to use.
    own: Vec<&'static str>,
}

impl<'a> Values<'a> {
    pub(crate) fn with(mut self, name: &'static str, value: impl ToSql + Sync + Send + 'a) -> Self {
        self.all.push((name, Arc::new(value)));
        self.own.push(name);
        self
    }

    /// Adds values that serve several statements, of which this one takes what it needs. Its own take precedence.
    pub(crate) fn or(mut self, shared: &Values<'a>) -> Self {
        self.all.extend_from_slice(&shared.all);
        self
    }

    /// The statement with numbered parameters, and their values as the client takes them.
    pub(crate) fn bind(&self, statement: &str) -> (String, Vec<(&(dyn ToSql + Sync), Type)>) {
        let (text, parameters) = numbered(statement);
        let is_used = |name: &&str| parameters.iter().any(|it| it.0 == *name);
        debug_assert!(self.own.iter().all(is_used), "not all of {:?} are used in: {text}", self.own);
        let bound = |(name, kind)| match self.all.iter().find(|it| it.0 == name) {
            Some((_, value)) => (&**value as _, kind),
            // The client refuses this pair, so a missing value is an error and never a null.
            None => (&false as _, Type::VOID),
        };
        (text, parameters.into_iter().map(bound).collect())
    }
}

/// Numbers the parameters that `build.rs` has marked, and lists their names and types.
pub(crate) fn numbered(statement: &str) -> (String, Vec<(&str, Type)>) {
    let (mut text, mut parameters) = (String::with_capacity(statement.len()), Vec::new());
    let mut pieces = statement.split('\0');
    while let Some(sql) = pieces.next() {
        text.push_str(sql);
        let Some((name, kind)) = pieces.next().and_then(|it| it.split_once(' ')) else { break };
        let parameter = (name, type_named(kind).unwrap_or(Type::VOID));
        let place = parameters.iter().position(|it| *it == parameter).unwrap_or(parameters.len());
        parameters.extend((place == parameters.len()).then_some(parameter));
        text.push_str(&format!("${}", place + 1));
    }
    (text, parameters)
}

fn type_named(name: &str) -> Option<Type> {
    let (one, array) = TYPES.iter().find(|it| it.0.name() == name.trim_end_matches("[]"))?;
    Some(if name.ends_with("[]") { array } else { one }.clone())
}

/// Runs a statement in one round trip, without preparing it, so that it works through a transaction pooler.
pub(crate) trait Run: GenericClient {
    fn rows(&mut self, statement: &str, values: Values<'_>) -> Result<Vec<Row>, postgres::Error> {
        let (text, parameters) = values.bind(statement);
        self.query_typed(&text, &parameters)
    }

    /// For a statement that returns exactly one row.
    fn row(&mut self, statement: &str, values: Values<'_>) -> Result<Row, postgres::Error> {
        let (text, parameters) = values.bind(statement);
        self.query_typed_one(&text, &parameters)
    }

    /// For a statement that returns one row with one column.
    fn value<T: FromSqlOwned>(&mut self, statement: &str, values: Values<'_>) -> Result<T, postgres::Error> {
        self.row(statement, values)?.try_get(0)
    }

    /// Returns how many rows the statement changed.
    fn changed(&mut self, statement: &str, values: Values<'_>) -> Result<u64, postgres::Error> {
        let (text, parameters) = values.bind(statement);
        self.execute_typed(&text, &parameters)
    }
}

impl<C: GenericClient> Run for C {}
