//! The per-record work of `ottla.client`.
//!
//! For the producer, [`accumulator`] collects records into batches, [`partitioner`] hashes keys, and [`sequences`] numbers
//! the batches of an idempotent producer. For the consumer, [`fetched`] decodes the batches of a Fetch response,
//! and [`cursor`] tracks the position in them. [`row_buffer`] holds the recent rows of a state store of Streams.
//! [`mirror`] rewrites fetched batches for `ottla migrate`.
//!
//! The crate does no I/O and reads no clock: `now_ms` is an argument.

pub mod accumulator;
pub mod cursor;
pub mod fetched;
pub mod mirror;
pub mod partitioner;
mod producer_batch;
pub mod row_buffer;
pub mod sequences;
