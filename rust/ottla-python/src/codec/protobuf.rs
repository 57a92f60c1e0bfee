//! Writes Python objects in Protobuf's binary encoding, with the bytes of Google's libraries.

use ottla_codec::calendar::Date;
use ottla_codec::protobuf::{DEPTH_MAX, wire, wire_type};
use ottla_codec::{Encoding, Kind, Node, Part, Shape, fail};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};

use super::inspect::{self, Fields, Value, coerced, put_varint, unfit, zigzag};
use super::{Library, Object, Outcome, Plan, raised};
use crate::streams::serdes::call;

pub fn write(plan: &Plan, value: &Value<'_>, _is_strict: bool, out: &mut Vec<u8>) -> Outcome<()> {
    Writer { plan, out }.content(0, value, 0)
}

struct Writer<'a> {
    plan: &'a Plan,
    out: &'a mut Vec<u8>,
}

fn put_tag(out: &mut Vec<u8>, number: i64, wire: u64) {
    put_varint(out, (number as u64) << 3 | wire);
}

impl Writer<'_> {
    /// Writes a value without its tag and its length.
    fn content(&mut self, index: usize, value: &Value<'_>, depth: usize) -> Outcome<()> {
        if self.as_it_is(index, value, depth)? || self.as_it_is(index, &coerced(self.plan, index, value)?, depth)? {
            return Ok(());
        }
        unfit(value, index)
    }

    /// Returns false, with nothing written, if the node does not take this type of value.
    fn as_it_is(&mut self, index: usize, value: &Value<'_>, depth: usize) -> Outcome<bool> {
        let (node, library) = (&self.plan.nodes[index], self.plan.library);
        match node.kind {
            Kind::Call | Kind::Record if depth > 2 * DEPTH_MAX => fail("is nested too deeply"),
            Kind::Call => {
                let converted = call(node.object.bind(value.py()), [value]).map_err(raised)?;
                self.content(node.parts[0].node, &converted, depth + 1).map(|()| true)
            }
            Kind::Record => {
                let Some(mut fields) = Fields::of(node, value) else {
                    return Ok(false);
                };
                let mut chosen: Vec<&Part<Object>> = Vec::new();
                for (at, part) in node.parts.iter().enumerate() {
                    let field = fields
                        .get(at, part, library, true)
                        .map_err(|fault| fault.within(&part.label))?;
                    if field.is_none() && part.default.is_some() {
                        continue;
                    }
                    if part.oneof > 0 {
                        if let Some(other) = chosen.iter().find(|other| other.oneof == part.oneof) {
                            let (first, second) = (&other.label, &part.label);
                            return fail(format!(
                                "is invalid: only one of the fields '{first}' and '{second}' may be set"
                            ));
                        }
                        chosen.push(part);
                    }
                    self.field(part, &field, (depth + 2) & !1)
                        .map_err(|fault| fault.within(&part.label))?;
                }
                fields.check_known(node).map(|()| true)
            }
            _ => Ok(scalar(node, library, value, self.out).is_some()),
        }
    }

    fn with_length(&mut self, number: i64, write: impl FnOnce(&mut Self) -> Outcome<()>) -> Outcome<()> {
        put_tag(self.out, number, wire::LENGTH);
        let at = self.out.len();
        self.out.push(0);
        write(self)?;
        match self.out.len() - at - 1 {
            size @ ..0x80 => self.out[at] = size as u8,
            size => {
                let mut length = Vec::new();
                put_varint(&mut length, size as u64);
                self.out.splice(at..=at, length);
            }
        }
        Ok(())
    }

    fn one(&mut self, part: &Part<Object>, value: &Value<'_>, depth: usize) -> Outcome<()> {
        match wire_type(&self.plan.nodes[part.node]) {
            _ if part.is_group => {
                put_tag(self.out, part.number, wire::GROUP);
                self.content(part.node, value, depth)?;
                put_tag(self.out, part.number, wire::GROUP_END);
                Ok(())
            }
            wire::LENGTH => self.with_length(part.number, |writer| writer.content(part.node, value, depth)),
            wire => {
                put_tag(self.out, part.number, wire);
                self.content(part.node, value, depth)
            }
        }
    }

    fn field(&mut self, part: &Part<Object>, value: &Value<'_>, depth: usize) -> Outcome<()> {
        match part.shape {
            Shape::One => {
                let start = self.out.len();
                self.one(part, value, depth)?;
                let mut after_tag = self.out[start..].iter().skip_while(|byte| **byte >= 0x80).skip(1);
                if after_tag.all(|byte| *byte == 0) {
                    self.out.truncate(start);
                }
                Ok(())
            }
            Shape::Optional | Shape::Skipped => self.one(part, value, depth),
            Shape::Repeated | Shape::Packed => {
                let items = items_of(value)?;
                if part.shape == Shape::Repeated || items.is_empty() {
                    return items.iter().try_for_each(|item| self.one(part, &item, depth));
                }
                self.with_length(part.number, |writer| {
                    items
                        .iter()
                        .try_for_each(|item| writer.content(part.node, &item, depth))
                })
            }
            Shape::Entries => {
                let map = match value.cast_exact::<PyDict>() {
                    Ok(map) => map.copy().map_err(raised)?,
                    Err(_) => coerced(self.plan, part.node, value)?
                        .cast_into()
                        .or_else(|_| unfit(value, part.node))?,
                };
                let entry = &self.plan.nodes[part.node].parts;
                map.iter().try_for_each(|(key, item)| {
                    self.with_length(part.number, |writer| {
                        writer.one(&entry[0], &key, depth + 2)?;
                        writer.one(&entry[1], &item, depth + 2)
                    })
                })
            }
        }
    }
}

fn items_of<'py>(value: &Value<'py>) -> Outcome<Bound<'py, PyTuple>> {
    if let Ok(items) = value.cast::<PyList>() {
        return Ok(items.to_tuple());
    }
    let is_one =
        inspect::text(value).is_some() || value.is_instance_of::<PyBytes>() || value.is_instance_of::<PyDict>();
    match value.try_iter() {
        Ok(items) if !is_one && value.len().is_ok() => {
            PyTuple::new(value.py(), items.collect::<PyResult<Vec<_>>>().map_err(raised)?).map_err(raised)
        }
        _ => fail("is not a list"),
    }
}

/// Writes the fields of a message that are numbers, from the number `first` on.
fn put_numbers(out: &mut Vec<u8>, first: i64, numbers: &[i64]) {
    for (number, value) in (first..).zip(numbers).filter(|(_, value)| **value != 0) {
        put_tag(out, number, wire::VARINT);
        put_varint(out, *value as u64);
    }
}

#[inline(never)] // keeps the frames of the recursion small
fn scalar(node: &Node<Object>, library: &Library, value: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    match node.kind {
        Kind::Boolean => out.push(inspect::boolean(value)?.into()),
        Kind::Int | Kind::Long | Kind::UnsignedInt | Kind::UnsignedLong => {
            let number = inspect::integer(value, node.kind)?;
            match (wire_type(node), node.encoding) {
                (wire::FIXED32, _) => out.extend((number as u32).to_le_bytes()),
                (wire::FIXED64, _) => out.extend(number.to_le_bytes()),
                (_, Encoding::Zigzag) => put_varint(out, zigzag(number)),
                _ => put_varint(out, number as u64),
            }
        }
        Kind::Float => out.extend(inspect::single(value)?.to_le_bytes()),
        Kind::Double => out.extend(inspect::double(value)?.to_le_bytes()),
        Kind::Bytes => out.extend_from_slice(value.cast::<PyBytes>().ok()?.as_bytes()),
        Kind::String => out.extend_from_slice(inspect::text(value)?),
        Kind::Uuid => out.extend(library.uuid_text(value)?),
        Kind::Enum if node.encoding == Encoding::Closed => put_varint(out, inspect::symbol(node, value)? as u64),
        Kind::Enum => {
            // The reader gives the number of an unknown symbol as text.
            let unknown = || Some(value.extract::<&str>().ok()?.parse::<i32>().ok()?.into());
            put_varint(out, inspect::symbol(node, value).or_else(unknown)? as u64);
        }
        Kind::Decimal => {
            let digits = library
                .digits(value)
                .filter(|digits| node.scale.is_none_or(|scale| digits.fits(scale)))?;
            if let (Some(scale), Some(most)) = (node.scale, node.precision) {
                // The message keeps the value's own scale, but a column has that of the schema.
                (library.digits(value)?.rescaled(scale)?.precision() <= most).then_some(())?;
            }
            let unscaled = digits.unscaled();
            put_tag(out, 1, wire::LENGTH);
            put_varint(out, unscaled.len() as u64);
            out.extend(unscaled);
            put_numbers(out, 2, &[digits.precision() as i64, digits.scale.into()]);
        }
        Kind::Date => {
            let Date(year, month, day) = Date::from_days(library.moment(value, node.kind)?)?;
            put_numbers(out, 1, &[year.into(), month.into(), day.into()]);
        }
        Kind::Time | Kind::Timestamp => {
            let micros = library.moment(value, node.kind)?;
            let (seconds, nanos) = (micros.div_euclid(1_000_000), micros.rem_euclid(1_000_000) * 1000);
            match node.kind {
                Kind::Time => put_numbers(out, 1, &[seconds / 3600, seconds / 60 % 60, seconds % 60, nanos]),
                _ => put_numbers(out, 1, &[seconds, nanos]),
            }
        }
        _ => return None,
    }
    Some(())
}
