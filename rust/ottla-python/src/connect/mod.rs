//! The per-field loops of Connect: writing a value of a schema as JSON, and reading the rows of a database.

pub mod json;
pub mod rows;
