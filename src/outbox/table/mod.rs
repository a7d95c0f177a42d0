//! The table as it should be, and what it is: `init`, and the look that each session takes.

pub(super) mod advice;
pub(super) mod ddl;
pub(super) mod function;
pub(super) mod notify;
pub(super) mod schema;
pub(super) mod shape;
