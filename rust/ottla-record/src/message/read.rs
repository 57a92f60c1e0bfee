//! Decoding of messages into the caller's value types.

use super::{Field, Kind, MessageError, Shape};
use crate::wire::{Reader, WireError};

/// Maximum items per array. This is Kafka's limit since 4.4, far above what any client sends.
const ARRAY_ITEMS_MAX: usize = 1_000_000;

/// A decoded primitive value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Atom<'a> {
    /// A null.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed integer.
    Signed(i64),
    /// An unsigned integer.
    Unsigned(u64),
    /// A double.
    Float(f64),
    /// An error code, possibly from a newer Kafka release.
    ErrorCode(i16),
    /// A UUID; all zeros means null.
    Uuid([u8; 16]),
    /// The bytes of a string, not validated as UTF-8.
    String(&'a [u8]),
    /// Bytes.
    Bytes(&'a [u8]),
}

/// Constructs the caller's representation of a decoded message.
pub trait Build {
    /// Identifies the caller's type for a struct.
    type Class;
    /// The caller's value type, which represents a struct, an array or a primitive value.
    type Value;
    /// The error type.
    type Error: From<MessageError>;

    /// Creates a struct with default values in all fields.
    fn begin(&self, class: &Self::Class) -> Result<Self::Value, Self::Error>;
    /// Sets a field of the struct `of`. `place` is the field's index in the schema.
    fn set(&self, of: &Self::Value, class: &Self::Class, place: usize, value: Self::Value) -> Result<(), Self::Error>;
    /// Creates a primitive value.
    fn atom(&self, atom: Atom<'_>) -> Result<Self::Value, Self::Error>;
    /// Creates an array.
    fn array(&self, items: Vec<Self::Value>) -> Result<Self::Value, Self::Error>;
}

/// Decodes a message and advances the reader past it.
pub fn read<B: Build>(shape: &Shape<B::Class>, reader: &mut Reader<'_>, build: &B) -> Result<B::Value, B::Error> {
    let made = build.begin(&shape.class)?;
    for (place, field) in shape.fields.iter().enumerate() {
        if field.tag.is_none() {
            let value = read_field(field, shape.is_flexible, reader, build)?;
            build.set(&made, &shape.class, place, value)?;
        }
    }
    if shape.is_flexible {
        read_tagged(shape, reader, &made, build)?;
    }
    Ok(made)
}

fn read_tagged<B: Build>(
    shape: &Shape<B::Class>,
    reader: &mut Reader<'_>,
    made: &B::Value,
    build: &B,
) -> Result<(), B::Error> {
    let malformed = |source| MessageError::Malformed {
        field: "tagged fields".to_owned(),
        source,
    };
    for _ in 0..reader.uvarint().map_err(malformed)? {
        let (tag, mut part) = reader.tagged_field().map_err(malformed)?;
        let known = shape.tagged.iter().find(|&&at| shape.fields[at].tag == Some(tag));
        if let Some(&place) = known {
            let value = read_field(&shape.fields[place], true, &mut part, build)?;
            build.set(made, &shape.class, place, value)?;
            reader.end_tagged_field(tag, &part).map_err(malformed)?;
        } else {
            reader.skip_tagged_field().map_err(malformed)?;
        }
    }
    Ok(())
}

fn read_field<B: Build>(
    field: &Field<B::Class>,
    is_flexible: bool,
    reader: &mut Reader<'_>,
    build: &B,
) -> Result<B::Value, B::Error> {
    let malformed = |source| MessageError::Malformed {
        field: field.name.clone(),
        source,
    };
    let none = || MessageError::Null {
        field: field.name.clone(),
    };
    let null = || {
        if field.is_nullable {
            build.atom(Atom::Null)
        } else {
            Err(none().into())
        }
    };
    if !field.is_array {
        if let (Kind::Struct(_), true) = (&field.kind, field.is_nullable) {
            // KIP-893: a leading byte marks whether the struct is present. A negative byte means null; in a tagged
            // field, so does 0.
            let mark = reader.i8().map_err(malformed)?;
            if mark < i8::from(field.tag.is_some()) {
                return null();
            }
        }
        return match read_item(&field.kind, is_flexible, reader, build, &malformed)? {
            Some(value) => Ok(value),
            None => null(),
        };
    }
    let item_bytes_min = field.kind.bytes_min(is_flexible);
    let count = reader
        .nullable_array_len(is_flexible, item_bytes_min, ARRAY_ITEMS_MAX, "it")
        .map_err(malformed)?;
    let Some(count) = count else { return null() };
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        let item = read_item(&field.kind, is_flexible, reader, build, &malformed)?;
        items.push(item.ok_or_else(none)?);
    }
    build.array(items)
}

/// Decodes one value. Returns `None` for a null string or null bytes.
#[inline]
fn read_item<B: Build>(
    kind: &Kind<B::Class>,
    is_flexible: bool,
    reader: &mut Reader<'_>,
    build: &B,
    malformed: &impl Fn(WireError) -> MessageError,
) -> Result<Option<B::Value>, B::Error> {
    let atom = match kind {
        Kind::Struct(shape) => return read(shape, reader, build).map(Some),
        Kind::Bool => reader.i8().map(|byte| Atom::Bool(byte != 0)),
        Kind::Signed(1) => reader.i8().map(|number| Atom::Signed(number.into())),
        Kind::Signed(2) => reader.i16().map(|number| Atom::Signed(number.into())),
        Kind::Signed(4) => reader.i32().map(|number| Atom::Signed(number.into())),
        Kind::Signed(_) => reader.i64().map(Atom::Signed),
        Kind::Unsigned(bytes) => reader.take(*bytes, "a number").map(|digits| {
            let number = digits.iter().fold(0, |high, &low| high << 8 | u64::from(low));
            Atom::Unsigned(number)
        }),
        Kind::Float => reader.i64().map(|bits| Atom::Float(f64::from_bits(bits as u64))),
        Kind::ErrorCode => reader.i16().map(Atom::ErrorCode),
        Kind::Uuid => reader.uuid().map(|id| Atom::Uuid(id.0)),
        Kind::String => match reader.nullable_string_bytes(is_flexible, "it").map_err(malformed)? {
            Some(bytes) => Ok(Atom::String(bytes)),
            None => return Ok(None),
        },
        Kind::Bytes => match reader.nullable_bytes(is_flexible, "it").map_err(malformed)? {
            Some(bytes) => Ok(Atom::Bytes(bytes)),
            None => return Ok(None),
        },
    };
    build.atom(atom.map_err(malformed)?).map(Some)
}
