//! Messages whose schemas are loaded at run time: those of the APIs that Python handles, and records of internal
//! topics.
//!
//! A [`Shape`] describes the layout. [`read()`] decodes bytes into values through [`Build`], and [`write()`] encodes
//! values through [`Inspect`], so this module handles only the wire format. As in `wire`, input is never trusted.
//!
//! The rules match the classes that Kafka generates from its schemas: a negative length means null, a null in a
//! non-nullable field closes the connection, and unknown tagged fields are skipped. Source: KIP-482, KIP-893 and
//! Kafka's `MessageDataGenerator`.

mod read;
mod write;

pub use read::{Atom, Build, read};
pub use write::{Inspect, write};

use crate::wire::WireError;

/// A message that cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The bytes do not match the schema.
    #[error("{field}: {source}")]
    Malformed {
        /// Name of the field.
        field: String,
        /// What is wrong with it.
        source: WireError,
    },
    /// A non-nullable field is null.
    #[error("{field} is null")]
    Null {
        /// Name of the field.
        field: String,
    },
    /// A number or a length does not fit its wire type.
    #[error("{field} cannot be {value}")]
    TooLarge {
        /// Name of the field.
        field: String,
        /// The number, or the length.
        value: i128,
    },
}

/// The type of a field, or of an array's items. Integer types carry their width in bytes, at most eight.
#[derive(Debug)]
pub enum Kind<C> {
    /// One byte.
    Bool,
    /// A number in two's complement.
    Signed(usize),
    /// An unsigned integer.
    Unsigned(usize),
    /// A double.
    Float,
    /// One of Kafka's error codes, as two bytes.
    ErrorCode,
    /// Sixteen bytes.
    Uuid,
    /// UTF-8.
    String,
    /// A byte string. Also used for record batches.
    Bytes,
    /// A nested struct.
    Struct(Shape<C>),
}

impl<C> Kind<C> {
    /// Returns the minimum encoded size of a value.
    fn bytes_min(&self, is_flexible: bool) -> usize {
        match self {
            Self::Bool => 1,
            Self::Signed(bytes) | Self::Unsigned(bytes) => *bytes,
            Self::Float => 8,
            Self::Uuid => 16,
            Self::String | Self::Bytes if is_flexible => 1,
            Self::ErrorCode | Self::String => 2,
            Self::Bytes => 4,
            Self::Struct(shape) => shape.bytes_min,
        }
    }
}

/// One field.
#[derive(Debug)]
pub struct Field<C> {
    /// The field's name, for error messages.
    pub name: String,
    /// Its type.
    pub kind: Kind<C>,
    /// Whether the field is an array of `kind`.
    pub is_array: bool,
    /// Whether the field may be null. For an array, this applies to the array, not to its items.
    pub is_nullable: bool,
    /// The tag, for a tagged field.
    pub tag: Option<u32>,
}

/// The schema of a message or of a nested struct.
#[derive(Debug)]
pub struct Shape<C> {
    class: C,
    fields: Vec<Field<C>>,
    /// Indexes of the tagged fields, in ascending tag order.
    tagged: Vec<usize>,
    is_flexible: bool,
    bytes_min: usize,
}

impl<C> Shape<C> {
    /// Creates a schema from `fields` in wire order. `class` identifies the caller's type for this struct.
    pub fn new(class: C, fields: Vec<Field<C>>, is_flexible: bool) -> Self {
        let mut tagged: Vec<usize> = (0..fields.len()).filter(|&at| fields[at].tag.is_some()).collect();
        tagged.sort_by_key(|&at| fields[at].tag);
        let of_field = |field: &Field<C>| match field.is_array {
            true if is_flexible => 1,
            true => 4,
            false if field.is_nullable && matches!(field.kind, Kind::Struct(_)) => 1,
            false => field.kind.bytes_min(is_flexible),
        };
        let ordinary = fields.iter().filter(|field| field.tag.is_none());
        let bytes = ordinary.map(of_field).sum::<usize>() + usize::from(is_flexible);
        Self {
            // At least 1, so that an array's length can be checked against the remaining bytes.
            bytes_min: bytes.max(1),
            class,
            fields,
            tagged,
            is_flexible,
        }
    }
}

#[cfg(test)]
mod tests;
