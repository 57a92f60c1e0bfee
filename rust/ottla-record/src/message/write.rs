//! Encoding of messages from the caller's value types.

use std::borrow::Cow;

use super::{Field, Kind, MessageError, Shape};
use crate::wire::Writer;

/// Reads the caller's representation of a message for encoding.
pub trait Inspect {
    /// Identifies the caller's type for a struct.
    type Class;
    /// The caller's value type, which represents a struct, an array or a primitive value.
    type Value;
    /// The error type, for example for a value of the wrong type.
    type Error: From<MessageError>;

    /// Returns a field of the struct `of`. `place` is the field's index in the schema.
    fn field(&self, of: &Self::Value, class: &Self::Class, place: usize) -> Result<Self::Value, Self::Error>;
    /// Returns whether `value` is the default of the field at index `place`.
    fn is_default(&self, value: &Self::Value, class: &Self::Class, place: usize) -> Result<bool, Self::Error>;
    /// Creates a struct with default values in all fields.
    fn default(&self, class: &Self::Class) -> Result<Self::Value, Self::Error>;
    /// Returns whether the value is null.
    fn is_null(&self, value: &Self::Value) -> bool;
    /// Returns the value as a boolean.
    fn truth(&self, value: &Self::Value) -> Result<bool, Self::Error>;
    /// Returns the value as a signed integer. Also used for error codes.
    fn signed(&self, value: &Self::Value) -> Result<i64, Self::Error>;
    /// Returns the value as an unsigned integer.
    fn unsigned(&self, value: &Self::Value) -> Result<u64, Self::Error>;
    /// Returns the value as a double.
    fn float(&self, value: &Self::Value) -> Result<f64, Self::Error>;
    /// Returns the value as a UUID, with all zeros for null.
    fn uuid(&self, value: &Self::Value) -> Result<[u8; 16], Self::Error>;
    /// Returns the value as a string.
    fn string<'v>(&self, value: &'v Self::Value) -> Result<&'v str, Self::Error>;
    /// Returns the value as bytes.
    fn bytes<'v>(&self, value: &'v Self::Value) -> Result<Cow<'v, [u8]>, Self::Error>;
    /// Returns the items of an array.
    fn items(&self, value: &Self::Value) -> Result<Vec<Self::Value>, Self::Error>;
}

/// Encodes a message and appends it to `writer`.
///
/// A null in a field that is not nullable in this version is written as the type's empty value, as Kafka's handlers do
/// for old clients. Tagged fields that hold their default are omitted.
pub fn write<I: Inspect>(
    shape: &Shape<I::Class>,
    message: &I::Value,
    writer: &mut Writer,
    inspect: &I,
) -> Result<(), I::Error> {
    for (place, field) in shape.fields.iter().enumerate() {
        if field.tag.is_none() {
            let value = inspect.field(message, &shape.class, place)?;
            write_field(field, shape.is_flexible, &value, writer, inspect)?;
        }
    }
    if !shape.is_flexible {
        return Ok(());
    }
    let mut count = 0;
    let mut tagged = Writer::default();
    for &place in &shape.tagged {
        let field = &shape.fields[place];
        let value = inspect.field(message, &shape.class, place)?;
        if inspect.is_default(&value, &shape.class, place)? {
            continue;
        }
        let mut part = Writer::default();
        write_field(field, true, &value, &mut part, inspect)?;
        count += 1;
        tagged.uvarint(field.tag.unwrap_or_default());
        tagged.uvarint(length(field, part.len())?);
        tagged.raw(&part.into_bytes());
    }
    writer.uvarint(count);
    writer.raw(&tagged.into_bytes());
    Ok(())
}

fn write_field<I: Inspect>(
    field: &Field<I::Class>,
    is_flexible: bool,
    value: &I::Value,
    writer: &mut Writer,
    inspect: &I,
) -> Result<(), I::Error> {
    let is_null = inspect.is_null(value);
    if field.is_array {
        if is_null {
            write_null(field, is_flexible, writer);
            return Ok(());
        }
        let items = inspect.items(value)?;
        write_length(field, is_flexible, items.len(), writer)?;
        for item in &items {
            write_item(field, is_flexible, item, writer, inspect)?;
        }
        return Ok(());
    }
    match &field.kind {
        Kind::String | Kind::Bytes if is_null => write_null(field, is_flexible, writer),
        Kind::Struct(_) if field.is_nullable => {
            // KIP-893: a leading byte marks whether the struct is present. Null is -1, or 0 in a tagged field.
            let absent = if field.tag.is_none() { -1 } else { 0 };
            writer.i8(if is_null { absent } else { 1 });
            if !is_null {
                write_item(field, is_flexible, value, writer, inspect)?;
            }
        }
        Kind::Struct(shape) if is_null => {
            write(shape, &inspect.default(&shape.class)?, writer, inspect)?;
        }
        _ => write_item(field, is_flexible, value, writer, inspect)?,
    }
    Ok(())
}

#[inline]
fn write_item<I: Inspect>(
    field: &Field<I::Class>,
    is_flexible: bool,
    value: &I::Value,
    writer: &mut Writer,
    inspect: &I,
) -> Result<(), I::Error> {
    match &field.kind {
        Kind::Bool => writer.i8(inspect.truth(value)?.into()),
        Kind::Signed(1) => writer.i8(number(field, inspect.signed(value)?)?),
        Kind::Signed(2) | Kind::ErrorCode => writer.i16(number(field, inspect.signed(value)?)?),
        Kind::Signed(4) => writer.i32(number(field, inspect.signed(value)?)?),
        Kind::Signed(_) => writer.i64(inspect.signed(value)?),
        Kind::Unsigned(bytes) => {
            let number = inspect.unsigned(value)?;
            let digits = number.to_be_bytes();
            let (above, kept) = digits.split_at(digits.len() - bytes);
            if above.iter().any(|&digit| digit != 0) {
                return Err(too_large(field, number).into());
            }
            writer.raw(kept);
        }
        Kind::Float => writer.i64(inspect.float(value)?.to_bits() as i64),
        Kind::Uuid => writer.raw(&inspect.uuid(value)?),
        Kind::String => {
            let text = inspect.string(value)?;
            if is_flexible {
                write_length(field, true, text.len(), writer)?;
            } else {
                writer.i16(number(field, text.len())?);
            }
            writer.raw(text.as_bytes());
        }
        Kind::Bytes => {
            let bytes = inspect.bytes(value)?;
            write_length(field, is_flexible, bytes.len(), writer)?;
            writer.raw(&bytes);
        }
        Kind::Struct(shape) => write(shape, value, writer, inspect)?,
    }
    Ok(())
}

fn write_null<C>(field: &Field<C>, is_flexible: bool, writer: &mut Writer) {
    let is_narrow = matches!(field.kind, Kind::String) && !field.is_array;
    match (is_flexible, field.is_nullable) {
        (true, is_nullable) => writer.uvarint(u32::from(!is_nullable)),
        (false, is_nullable) if is_narrow => writer.i16(-i16::from(is_nullable)),
        (false, is_nullable) => writer.i32(-i32::from(is_nullable)),
    }
}

fn write_length<C>(field: &Field<C>, is_flexible: bool, len: usize, writer: &mut Writer) -> Result<(), MessageError> {
    writer.array_len(is_flexible, length(field, len)? as usize);
    Ok(())
}

fn length<C>(field: &Field<C>, len: usize) -> Result<u32, MessageError> {
    number::<C, _, i32>(field, len).map(|len| len as u32)
}

fn number<C, F, T>(field: &Field<C>, value: F) -> Result<T, MessageError>
where
    F: Copy + TryInto<i128>,
    T: TryFrom<F>,
{
    T::try_from(value).map_err(|_| too_large(field, value))
}

fn too_large<C>(field: &Field<C>, value: impl TryInto<i128>) -> MessageError {
    MessageError::TooLarge {
        field: field.name.clone(),
        value: value.try_into().unwrap_or(i128::MAX),
    }
}
