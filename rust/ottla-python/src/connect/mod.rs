//! The inner loops of Connect: writing a value of a schema as JSON, reading the rows of a database, and decompressing.

pub mod decompression;
pub mod json;
pub mod rows;
