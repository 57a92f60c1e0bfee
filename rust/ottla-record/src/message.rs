//! Messages whose schemas are known at run time: those of every API that Python answers, and records of internal topics.
//!
//! A [`Shape`] says what is where. [`read`] has [`Build`] make something of the bytes, [`write`] has [`Inspect`] tell what
//! there is to write: here is only the wire. What arrives from outside is never trusted, as `wire` has it.
//!
//! Rules as in the classes that Kafka generates from its schemas: a negative length is a null, a null where none may be
//! ends the connection, unknown tagged fields are skipped. Source: KIP-482, KIP-893 and Kafka's `MessageDataGenerator`.

mod read;
mod write;

pub use read::{Atom, Build, read};
pub use write::{Inspect, write};

use crate::wire::WireError;

/// A message that cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The bytes are not what they claim to be.
    #[error("{field}: {source}")]
    Malformed {
        /// Name of the field.
        field: String,
        /// What is wrong with it.
        source: WireError,
    },
    /// Nothing, where there must be something.
    #[error("{field} is null")]
    Null {
        /// Name of the field.
        field: String,
    },
    /// The wire has no place for so much.
    #[error("{field} cannot be {value}")]
    TooLarge {
        /// Name of the field.
        field: String,
        /// The number, or the length.
        value: i128,
    },
}

/// The type of a field, or of an array's items. Numbers are given by their bytes, at most eight.
#[derive(Debug)]
pub enum Kind<C> {
    /// One byte.
    Bool,
    /// A number in two's complement.
    Signed(usize),
    /// A number without a sign.
    Unsigned(usize),
    /// A double.
    Float,
    /// One of Kafka's error codes, as two bytes.
    ErrorCode,
    /// Sixteen bytes.
    Uuid,
    /// UTF-8.
    String,
    /// Bytes, also records.
    Bytes,
    /// Fields of its own.
    Struct(Shape<C>),
}

impl<C> Kind<C> {
    /// The fewest bytes that a value takes.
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
    /// For what is said of errors.
    pub name: String,
    /// Its type.
    pub kind: Kind<C>,
    /// Whether it is an array of that.
    pub is_array: bool,
    /// Whether it may be null; of an array, the array itself.
    pub is_nullable: bool,
    /// The number of a tagged field.
    pub tag: Option<u32>,
}

/// What a message, or a struct in one, consists of.
#[derive(Debug)]
pub struct Shape<C> {
    class: C,
    fields: Vec<Field<C>>,
    /// Places of the tagged ones, by rising tag.
    tagged: Vec<usize>,
    is_flexible: bool,
    bytes_min: usize,
}

impl<C> Shape<C> {
    /// `class` is what stands for it outside; fields are in the order of the wire.
    pub fn new(class: C, fields: Vec<Field<C>>, is_flexible: bool) -> Self {
        let mut tagged: Vec<usize> = (0..fields.len()).filter(|&at| fields[at].tag.is_some()).collect();
        tagged.sort_by_key(|&at| fields[at].tag);
        let of_field = |field: &Field<C>| match field.is_array {
            true if is_flexible => 1,
            true => 4,
            false => field.kind.bytes_min(is_flexible),
        };
        let ordinary = fields.iter().filter(|field| field.tag.is_none());
        let bytes = ordinary.map(of_field).sum::<usize>() + usize::from(is_flexible);
        Self {
            // At least one, so that the count of an array's items can be judged by what is left.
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
