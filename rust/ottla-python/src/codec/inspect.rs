//! Takes Python objects apart, for the writers of both formats.

use ottla_codec::calendar::{self, DAY_US, EPOCH_DAYS};
use ottla_codec::decimal::Digits;
use ottla_codec::{Fault, Kind, Node, Part, Problem, fail};
use pyo3::exceptions::PyException;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyString, PyTuple};

use super::{Cause, Library, Object, Outcome, Plan, raised};
use crate::streams::serdes::call;

pub type Value<'py> = Bound<'py, PyAny>;

#[inline]
pub fn is_exactly(value: &Value<'_>, class: &Object) -> bool {
    value.get_type_ptr().cast() == class.as_ptr()
}

#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7F {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

#[cold]
pub fn unfit<T>(value: &Value<'_>, index: usize) -> Outcome<T> {
    Err(Fault::of(Problem::Other(Cause::Unfit(value.clone().unbind(), index))))
}

/// Converts a value that a node does not take as it is.
pub fn coerced<'py>(plan: &Plan, index: usize, value: &Value<'py>) -> Outcome<Value<'py>> {
    let py = value.py();
    match call(plan.coercions[index].bind(py), [value]) {
        Err(error) if error.is_instance_of::<PyException>(py) => unfit(value, index),
        result => result.map_err(raised),
    }
}

#[inline]
pub fn text<'a>(value: &'a Value<'_>) -> Option<&'a [u8]> {
    Some(value.cast::<PyString>().ok()?.to_str().ok()?.as_bytes())
}

#[inline]
pub fn boolean(value: &Value<'_>) -> Option<bool> {
    Some(value.cast::<PyBool>().ok()?.is_true())
}

/// Returns an `int` within the range of a kind. Unsigned numbers keep their bits.
#[inline]
pub fn integer(value: &Value<'_>, kind: Kind) -> Option<i64> {
    let value = value.cast_exact::<PyInt>().ok()?;
    match kind {
        Kind::Int => value.extract::<i32>().ok().map(i64::from),
        Kind::UnsignedInt => value.extract::<u32>().ok().map(i64::from),
        Kind::UnsignedLong => value.extract::<u64>().ok().map(|number| number as i64),
        _ => value.extract().ok(),
    }
}

#[inline]
pub fn double(value: &Value<'_>) -> Option<f64> {
    Some(value.cast::<PyFloat>().ok()?.value())
}

/// Rounds a `float` to 32 bits, unless that would make it infinite.
pub fn single(value: &Value<'_>) -> Option<f32> {
    double(value)
        .filter(|wide| (*wide as f32).is_finite() == wide.is_finite())
        .map(|wide| wide as f32)
}

pub fn symbol(node: &Node<Object>, value: &Value<'_>) -> Option<i64> {
    let numbers = node.object.bind(value.py()).cast::<PyDict>().ok()?;
    numbers
        .get_item(value.cast_exact::<PyString>().ok()?)
        .ok()??
        .extract()
        .ok()
}

fn attribute(value: &Value<'_>, name: &Bound<'_, PyString>) -> Option<i64> {
    value.getattr(name).ok()?.extract().ok()
}

impl Library {
    pub fn uuid_text(&self, value: &Value<'_>) -> Option<[u8; 36]> {
        is_exactly(value, &self.uuid).then_some(())?;
        let mut number: u128 = value.getattr(intern!(value.py(), "int")).ok()?.extract().ok()?;
        let mut text = [b'-'; 36];
        for at in (0..36).rev().filter(|at| !matches!(at, 8 | 13 | 18 | 23)) {
            (text[at], number) = (b"0123456789abcdef"[number as usize & 15], number >> 4);
        }
        Some(text)
    }

    pub fn digits(&self, value: &Value<'_>) -> Option<Digits> {
        is_exactly(value, &self.decimal).then_some(())?;
        Digits::parse(value.str().ok()?.to_str().ok()?)
    }

    /// Returns the days of a date since 1970, or else the microseconds since midnight or since 1970.
    pub fn moment(&self, value: &Value<'_>, kind: Kind) -> Option<i64> {
        let py = value.py();
        match kind {
            Kind::Date if is_exactly(value, &self.date) => {
                let ordinal: i64 = value.call_method0(intern!(py, "toordinal")).ok()?.extract().ok()?;
                Some(ordinal - 1 - EPOCH_DAYS)
            }
            Kind::Time if is_exactly(value, &self.time) => {
                value.getattr(intern!(py, "tzinfo")).ok()?.is_none().then_some(())?;
                let minutes = attribute(value, intern!(py, "hour"))? * 60 + attribute(value, intern!(py, "minute"))?;
                let seconds = minutes * 60 + attribute(value, intern!(py, "second"))?;
                Some(seconds * 1_000_000 + attribute(value, intern!(py, "microsecond"))?)
            }
            Kind::Timestamp | Kind::LocalTimestamp if is_exactly(value, &self.datetime) => {
                // This fails unless both have a time zone, or neither.
                let since = value
                    .sub(if kind == Kind::Timestamp {
                        &self.epoch
                    } else {
                        &self.local_epoch
                    })
                    .ok()?;
                let days_us = attribute(&since, intern!(py, "days"))? * DAY_US;
                let seconds_us = attribute(&since, intern!(py, "seconds"))? * 1_000_000;
                let micros = days_us + seconds_us + attribute(&since, intern!(py, "microseconds"))?;
                // With a zone, `datetime.max` can be after the year 9999 in UTC, so that no class could read it.
                calendar::timestamp(micros, true).map(|_| micros)
            }
            _ => None,
        }
    }
}

/// The fields of a record.
pub enum Fields<'a, 'py> {
    /// A dict, and how many of its items have been taken.
    Items(&'a Bound<'py, PyDict>, usize),
    /// An instance, and for each field the name of its attribute, or a tuple with its constant value.
    Attributes(&'a Value<'py>, Bound<'py, PyTuple>),
}

impl<'a, 'py> Fields<'a, 'py> {
    /// The object of a record's node has the attributes by class.
    #[inline]
    pub fn of(node: &Node<Object>, value: &'a Value<'py>) -> Option<Self> {
        if let Ok(items) = value.cast_exact::<PyDict>() {
            return Some(Self::Items(items, 0));
        }
        let classes = node.object.bind(value.py()).cast::<PyDict>().ok()?;
        let names = classes.get_item(value.get_type()).ok()??;
        Some(Self::Attributes(value, names.cast_into().ok()?))
    }

    /// Returns a field's value.
    #[inline]
    pub fn get(&mut self, at: usize, part: &Part<Object>, library: &Library, or_default: bool) -> Outcome<Value<'py>> {
        let (py, found) = match self {
            Self::Items(items, taken) => {
                let found = items.get_item(&part.name).map_err(raised)?;
                *taken += usize::from(found.is_some());
                (items.py(), found)
            }
            Self::Attributes(instance, names) => {
                let name = names.get_borrowed_item(at).map_err(raised)?;
                let found = match name.cast_exact::<PyString>() {
                    Ok(name) => instance.getattr(name),
                    Err(_) => name.get_item(0),
                };
                (instance.py(), Some(found.map_err(raised)?))
            }
        };
        let found = found.filter(|value| !value.is(&library.unset));
        let found = found.or_else(|| Some(part.default.as_ref().filter(|_| or_default)?.bind(py).clone()));
        found.map_or_else(|| fail("is missing"), Ok)
    }

    /// Fails if an item was not taken.
    #[inline]
    pub fn check_known(&self, node: &Node<Object>) -> Outcome<()> {
        match self {
            Self::Items(items, taken) if *taken < items.len() => {
                let is_known = |key: &Value<'_>| node.parts.iter().any(|part| text(key) == Some(part.label.as_bytes()));
                let unknown = items.keys().iter().find(|key| !is_known(key));
                let name = unknown.map_or_else(String::new, |key| key.to_string());
                fail("is not in the schema").map_err(|fault| fault.within(&name))
            }
            _ => Ok(()),
        }
    }
}
