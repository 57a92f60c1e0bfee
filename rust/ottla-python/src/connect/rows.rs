//! Splits the rows of MySQL's and PostgreSQL's protocols into values, and converts rows by a plan per table.
//!
//! Sources: "Text Resultset Row" and "Rows Event" in MySQL's protocol documentation, the comments of its `decimal.cc` and
//! `my_time.cc`, and `TupleData` in PostgreSQL's manual.

use std::fmt::Write;

use ottla_codec::calendar::{DAY_US, Date};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyInt, PyList, PyString, PyTuple, PyType};
use smallvec::SmallVec;

use crate::streams::serdes::call;

type Value<'py> = Bound<'py, PyAny>;
type Values<'py> = SmallVec<[Value<'py>; 16]>;

/// Splits off the first bytes.
fn take<'a>(data: &mut &'a [u8], size: usize) -> PyResult<&'a [u8]> {
    data.split_off(..size)
        .ok_or_else(|| PyValueError::new_err("the row ends too early"))
}

fn big_endian(data: &[u8]) -> u64 {
    data.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

fn little_endian(data: &[u8]) -> u64 {
    data.iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

fn text<'py>(py: Python<'py>, data: &[u8]) -> PyResult<Value<'py>> {
    Ok(PyString::from_bytes(py, data)?.into_any())
}

/// Decodes the `TupleData` at an index of a message. Returns its values and the index after it.
#[pyfunction]
pub fn pgoutput_row<'py>(data: &[u8], at: usize, unavailable: &Value<'py>) -> PyResult<(Bound<'py, PyList>, usize)> {
    let (py, mut rest, mut values) = (unavailable.py(), data, Values::new());
    take(&mut rest, at)?;
    for _ in 0..big_endian(take(&mut rest, 2)?) {
        values.push(match take(&mut rest, 1)? {
            b"n" => py.None().into_bound(py),
            b"u" => unavailable.clone(),
            _ => {
                let size = big_endian(take(&mut rest, 4)?);
                text(py, take(&mut rest, size as usize)?)?
            }
        });
    }
    Ok((PyList::new(py, values)?, data.len() - rest.len()))
}

/// The text of a binary DECIMAL. Digits are stored in groups of up to nine, and a negative number has all bits inverted.
fn decimal_text(data: &[u8], precision: usize, scale: usize) -> PyResult<String> {
    let whole = precision.saturating_sub(scale);
    let is_negative = data.first().is_some_and(|first| first & 0x80 == 0);
    let mut bytes: SmallVec<[u8; 32]> = data
        .iter()
        .map(|&byte| if is_negative { !byte } else { byte })
        .collect();
    bytes.iter_mut().take(1).for_each(|first| *first &= 0x7F);
    let (mut rest, mut found) = (&bytes[..], String::with_capacity(precision + 2));
    found.extend(is_negative.then_some('-'));
    let nines = |digits: usize| std::iter::repeat_n(9, digits / 9);
    let groups = [whole % 9]
        .into_iter()
        .chain(nines(whole))
        .chain(nines(scale))
        .chain([scale % 9]);
    for (index, digits) in groups.enumerate() {
        found.extend((index == 1 + whole / 9).then_some('.'));
        if digits > 0 {
            let group = big_endian(take(&mut rest, digits.div_ceil(2).min(4))?);
            write!(found, "{group:0digits$}").expect("a string takes any text");
        }
    }
    Ok(found)
}

enum Decoder {
    Skip,
    Signed,
    Unsigned,
    IntegerText,
    Decimal {
        class: Py<PyAny>,
        precision: usize,
        scale: usize,
    },
    Datetime {
        class: Py<PyAny>,
        invalid: Py<PyAny>,
    },
    Text(Option<Py<PyAny>>),
    Bytes(Option<Py<PyAny>>),
}

impl Decoder {
    fn new(kind: &str, detail: &Value<'_>) -> PyResult<Self> {
        Ok(match kind {
            "skip" => Self::Skip,
            "signed" => Self::Signed,
            "unsigned" => Self::Unsigned,
            "integer-text" => Self::IntegerText,
            "decimal" => detail.extract().map(|(class, precision, scale)| Self::Decimal {
                class,
                precision,
                scale,
            })?,
            "datetime" => detail
                .extract()
                .map(|(class, invalid)| Self::Datetime { class, invalid })?,
            "text" => Self::Text(detail.extract()?),
            "bytes" => Self::Bytes(detail.extract()?),
            _ => return Err(PyValueError::new_err(format!("a column has the unknown kind {kind}"))),
        })
    }

    fn decode<'py>(&self, py: Python<'py>, mut data: &[u8]) -> PyResult<Value<'py>> {
        let then = |function: &Option<Py<PyAny>>, value| match function {
            Some(function) => call(function.bind(py), [&value]),
            None => Ok(value),
        };
        match self {
            Self::Skip => Ok(py.None().into_bound(py)),
            Self::Unsigned => Ok(PyInt::new(py, little_endian(data)).into_any()),
            Self::Signed => {
                let unused = 64 - 8 * data.len().clamp(1, 8);
                Ok(PyInt::new(py, (little_endian(data) << unused) as i64 >> unused).into_any())
            }
            Self::IntegerText => match str::from_utf8(data).ok().and_then(|digits| digits.parse::<i64>().ok()) {
                Some(number) => Ok(PyInt::new(py, number).into_any()),
                None => py.get_type::<PyInt>().call1((text(py, data)?,)),
            },
            Self::Decimal {
                class,
                precision,
                scale,
            } => class.bind(py).call1((decimal_text(data, *precision, *scale)?,)),
            Self::Datetime { class, invalid } => {
                let packed = big_endian(take(&mut data, 5)?) & ((1 << 39) - 1);
                let us = big_endian(data).wrapping_mul(100_u64.pow(3_u32.saturating_sub(data.len() as u32)));
                let (months, bits) = (packed >> 22, |shift: u32, mask: u64| packed >> shift & mask);
                let parts = (
                    months / 13,
                    months % 13,
                    bits(17, 31),
                    bits(12, 31),
                    bits(6, 63),
                    bits(0, 63),
                    us,
                );
                class.bind(py).call1(parts).or_else(|_| invalid.bind(py).call1(parts))
            }
            Self::Text(function) => then(function, text(py, data)?),
            Self::Bytes(function) => then(function, PyBytes::new(py, data).into_any()),
        }
    }
}

/// The size of each column, or the negative size of its length, and its decoder.
#[pyclass(frozen, module = "ottla._native")]
pub struct MySqlRows(Vec<(isize, Decoder)>);

#[pymethods]
impl MySqlRows {
    #[new]
    fn new(columns: Vec<(isize, String, Value<'_>)>) -> PyResult<Self> {
        let decoders = columns
            .into_iter()
            .map(|(size, kind, detail)| Ok((size, Decoder::new(&kind, &detail)?)));
        decoders.collect::<PyResult<_>>().map(Self)
    }

    fn image<'py>(&self, py: Python<'py>, data: &[u8], at: usize) -> PyResult<(Bound<'py, PyTuple>, usize)> {
        let (mut rest, mut values) = (data, Values::new());
        take(&mut rest, at)?;
        let nulls = take(&mut rest, self.0.len().div_ceil(8))?;
        for (index, (size, decoder)) in self.0.iter().enumerate() {
            let value = if nulls[index / 8] >> (index % 8) & 1 == 1 {
                py.None().into_bound(py)
            } else {
                let width = size.unsigned_abs();
                let width = if *size < 0 {
                    little_endian(take(&mut rest, width)?) as usize
                } else {
                    width
                };
                decoder.decode(py, take(&mut rest, width)?)?
            };
            if !matches!(decoder, Decoder::Skip) {
                values.push(value);
            }
        }
        Ok((PyTuple::new(py, values)?, data.len() - rest.len()))
    }

    fn result_rows<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<(Vec<Bound<'py, PyTuple>>, usize)> {
        let (mut rest, mut rows) = (data, Vec::new());
        while let Some((header, after)) = rest.split_first_chunk::<4>() {
            let size = little_endian(&header[..3]) as usize;
            // 0xFE and 0xFF start the end of the result, an error, or a value that spans packets.
            let Some(mut packet @ [0..0xFE, ..]) = after.get(..size).filter(|_| size < 0xFF_FFFF) else {
                break;
            };
            let mut values = Values::new();
            for (_, decoder) in &self.0 {
                let width = match take(&mut packet, 1)?[0] {
                    0xFB => None,
                    first @ (0xFC | 0xFD) => Some(little_endian(take(&mut packet, usize::from(first - 0xFA))?)),
                    first => Some(u64::from(first)),
                };
                values.push(match width {
                    Some(width) => decoder.decode(py, take(&mut packet, width as usize)?)?,
                    None => py.None().into_bound(py),
                });
            }
            rows.push(PyTuple::new(py, values)?);
            rest = &after[size..];
        }
        Ok((rows, data.len() - rest.len()))
    }
}

/// Parses `2026-01-02 03:04:05`, with up to six more digits after a point, to microseconds since 1970.
fn timestamp_us(text: &[u8]) -> Option<i64> {
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0, |number, &byte| {
            Some(number * 10 + i64::from(char::from(byte).to_digit(10)?))
        })
    };
    let (whole, fraction) = text.split_first_chunk::<19>()?;
    let us = match fraction {
        [] => 0,
        [b'.', digits @ ..] if (1..=6).contains(&digits.len()) => number(digits)? * 10_i64.pow(6 - digits.len() as u32),
        _ => return None,
    };
    let part = |at: usize, separator: u8, limit: i64| {
        number(&whole[at + 1..at + 3]).filter(|&number| whole[at] == separator && number < limit)
    };
    let date = Date::checked(number(&whole[..4])?, part(4, b'-', 13)?, part(7, b'-', 32)?)?;
    let seconds = (part(10, b' ', 24)? * 60 + part(13, b':', 60)?) * 60 + part(16, b':', 60)?;
    Some(date.days() * DAY_US + seconds * 1_000_000 + us)
}

/// Applies a step of a shortcut: a function, or the unit in microseconds of the number for a timestamp's text.
#[inline]
fn apply<'py>(step: &Value<'py>, value: &Value<'py>) -> Option<Value<'py>> {
    let (py, text) = (value.py(), || value.cast_exact::<PyString>().ok()?.to_str().ok());
    let number = if let Ok(unit_us) = step.cast_exact::<PyInt>() {
        timestamp_us(text()?.as_bytes())?.checked_div_euclid(unit_us.extract().ok()?)?
    } else if step.is(py.get_type::<PyInt>()) {
        text()?.parse().ok()?
    } else {
        return call(step, [value]).ok();
    };
    Some(PyInt::new(py, number).into_any())
}

type Shortcut = (Py<PyType>, Vec<Py<PyAny>>);
type Column = (Py<PyString>, Option<Py<PyAny>>, Option<Shortcut>);

#[pyclass(frozen, module = "ottla._native")]
pub struct RowConverter {
    /// Has every name, so that a copy never grows.
    blank: Py<PyDict>,
    columns: Vec<Column>,
}

#[pymethods]
impl RowConverter {
    #[new]
    fn new(py: Python<'_>, columns: Vec<(String, Option<Py<PyAny>>, Option<Shortcut>)>) -> PyResult<Self> {
        let named =
            |(name, convert, shortcut): (String, _, _)| (PyString::intern(py, &name).unbind(), convert, shortcut);
        let (columns, blank) = (columns.into_iter().map(named).collect::<Vec<_>>(), PyDict::new(py));
        columns
            .iter()
            .try_for_each(|(name, ..)| blank.set_item(name, py.None()))?;
        Ok(Self {
            blank: blank.unbind(),
            columns,
        })
    }

    fn convert<'py>(&self, values: &Value<'py>) -> PyResult<Bound<'py, PyDict>> {
        let py = values.py();
        let (row, mut values) = (self.blank.bind(py).copy()?, values.try_iter()?);
        for (name, convert, shortcut) in &self.columns {
            let value = values
                .next()
                .unwrap_or_else(|| Err(PyValueError::new_err("the row has too few values")))?;
            let steps = shortcut
                .as_ref()
                .filter(|(class, _)| value.get_type().is(class))
                .map(|(_, steps)| steps);
            let quick = steps.and_then(|steps| {
                steps
                    .iter()
                    .try_fold(value.clone(), |value, step| apply(step.bind(py), &value))
            });
            let converted = match (quick, convert) {
                (Some(converted), _) => converted,
                (None, Some(convert)) => call(convert.bind(py), [&value])?,
                (None, None) => value,
            };
            row.set_item(name, converted)?;
        }
        Ok(row)
    }
}
