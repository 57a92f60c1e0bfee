//! Record batches of format v2 (KIP-98): reading, checking, building, and changing them in place. What logs hold of older
//! formats is read.

pub mod accumulator;
pub mod batch;
pub mod builder;
pub mod clock_shift;
pub mod control;
pub mod fetched;
mod header;
pub mod legacy;
pub mod partitioner;
mod producer_batch;
pub mod records;
mod rejection;
pub mod scan;
pub mod sequences;
pub mod validate;
mod varint;
