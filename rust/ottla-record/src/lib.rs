//! Kafka's byte formats, shared by the broker and the client.
//!
//! - [`wire`] reads and writes the protocol's primitive types. [`message`] encodes and decodes whole messages by schemas
//!   that are loaded at run time.
//! - [`batch`], [`records`], [`builder`] and [`control`] read, build and update record batches of format v2 (KIP-98).
//!   [`legacy`] reads the formats v0 and v1, which old logs still hold.
//! - [`validate`] and [`scan`] run the checks of a produced batch that need no log.
//! - [`compression`] has the four codecs, with one limit on expansion.
//!
//! The crate does no I/O and reads no clock.

pub mod batch;
pub mod builder;
pub mod clock_shift;
pub mod compression;
pub mod control;
mod header;
pub mod legacy;
pub mod message;
pub mod records;
mod rejection;
pub mod scan;
pub mod slicing;
pub mod types;
pub mod validate;
mod varint;
pub mod wire;
