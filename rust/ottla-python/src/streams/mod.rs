//! The loops of `ottla.streams` that would otherwise create or visit Python objects for every record.

pub mod cache;
pub mod input;
pub mod output;
pub mod row_buffer;
pub mod serdes;
