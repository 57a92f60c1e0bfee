//! Writes the JSON of a Connect value by the plan of its schema. Python's encoder defines the format and the errors: each
//! node of the plan has a function of it, which gets the values that are not ordinary.

use ottla_codec::calendar::{DAY_US, Date};
use pyo3::exceptions::PyValueError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyType};

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

enum Kind {
    Integer {
        bits: u32,
    },
    Boolean,
    Float,
    Text,
    Bytes,
    Decimal {
        class: Py<PyType>,
        scale: usize,
        format: DecimalFormat,
    },
    Date,
    Timestamp {
        unit_us: i64,
    },
    Array(Box<Node>),
    Struct(Vec<(Py<PyString>, Vec<u8>, Node)>),
    Other,
}

#[derive(Clone, Copy)]
enum DecimalFormat {
    Base64,
    Number,
    Text,
}

struct Node {
    kind: Kind,
    null: Option<Vec<u8>>,
    otherwise: Py<PyAny>,
}

impl Node {
    fn new(plan: &Bound<'_, PyAny>) -> PyResult<Self> {
        let (kind, detail, null, otherwise): (String, Bound<'_, PyAny>, _, _) = plan.extract()?;
        let decimal = |format| {
            detail
                .extract()
                .map(|(class, scale)| Kind::Decimal { class, scale, format })
        };
        let kind = match kind.as_str() {
            "integer" => Kind::Integer {
                bits: detail.extract::<u32>()?.clamp(1, 64),
            },
            "boolean" => Kind::Boolean,
            "float" => Kind::Float,
            "string" => Kind::Text,
            "bytes" => Kind::Bytes,
            "decimal-base64" => decimal(DecimalFormat::Base64)?,
            "decimal-number" => decimal(DecimalFormat::Number)?,
            "decimal-text" => decimal(DecimalFormat::Text)?,
            "date" => Kind::Date,
            "timestamp" => Kind::Timestamp {
                unit_us: detail.extract()?,
            },
            "array" => Kind::Array(Box::new(Self::new(&detail)?)),
            "struct" => {
                let mut fields = Vec::new();
                for (name, plan) in detail.extract::<Vec<(String, Bound<'_, PyAny>)>>()? {
                    let mut label = if fields.is_empty() { Vec::new() } else { vec![b','] };
                    write_text(&name, &mut label);
                    label.push(b':');
                    fields.push((PyString::intern(plan.py(), &name).unbind(), label, Self::new(&plan)?));
                }
                Kind::Struct(fields)
            }
            "other" => Kind::Other,
            _ => return Err(PyValueError::new_err(format!("a plan has the unknown kind {kind}"))),
        };
        Ok(Self { kind, null, otherwise })
    }

    fn write(&self, value: &Bound<'_, PyAny>, out: &mut Vec<u8>) -> PyResult<()> {
        let py = value.py();
        if let (true, Some(null)) = (value.is_none(), &self.null) {
            out.extend_from_slice(null);
        } else if let (Kind::Struct(fields), Ok(values)) = (&self.kind, value.cast_exact::<PyDict>()) {
            out.push(b'{');
            let mut position = 0;
            for (name, label, node) in fields {
                out.extend_from_slice(label);
                node.write(&field(values, name, &mut position)?, out)?;
            }
            out.push(b'}');
        } else if let (Kind::Array(node), Ok(items)) = (&self.kind, value.cast_exact::<PyList>()) {
            out.push(b'[');
            for (index, item) in items.iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                node.write(&item, out)?;
            }
            out.push(b']');
        } else if self.write_scalar(value, out).is_none() {
            out.extend_from_slice(self.otherwise.bind(py).call1((value,))?.cast::<PyBytes>()?.as_bytes());
        }
        Ok(())
    }

    /// Writes nothing if it returns `None`.
    #[inline]
    fn write_scalar(&self, value: &Bound<'_, PyAny>, out: &mut Vec<u8>) -> Option<()> {
        let integer = || value.cast_exact::<PyInt>().ok()?.extract::<i64>().ok();
        match &self.kind {
            Kind::Integer { bits } => {
                serde_json::to_writer(out, &integer().filter(|number| matches!(number >> (bits - 1), 0 | -1))?).ok()?;
            }
            Kind::Boolean => serde_json::to_writer(out, &value.cast::<PyBool>().ok()?.is_true()).ok()?,
            Kind::Float if value.is_exact_instance_of::<PyFloat>() => crate::json::write(value, out, 0)?,
            Kind::Text => write_text(value.cast_exact::<PyString>().ok()?.to_str().ok()?, out),
            Kind::Bytes => write_base64(value.cast_exact::<PyBytes>().ok()?.as_bytes(), out),
            Kind::Decimal { class, scale, format } if value.get_type().is(class) => {
                write_decimal(value.str().ok()?.to_str().ok()?, *scale, *format, out)?;
            }
            Kind::Date => write_moment(integer()?, None, out)?,
            Kind::Timestamp { unit_us } => {
                let us = integer()?.checked_mul(*unit_us)?;
                write_moment(us.div_euclid(DAY_US), Some(us.rem_euclid(DAY_US)), out)?;
            }
            _ => return None,
        }
        Some(())
    }
}

/// Returns a dict's value, or None. Most dicts have the order of their schema, and then need no lookup.
#[inline]
fn field<'py>(values: &Bound<'py, PyDict>, name: &Py<PyString>, position: &mut isize) -> PyResult<Bound<'py, PyAny>> {
    let (py, mut key, mut value) = (values.py(), std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: the dict is live, the call checks the position, and the borrowed value is owned before other code runs.
    unsafe {
        if ffi::PyDict_Next(values.as_ptr(), position, &raw mut key, &raw mut value) != 0 && key == name.as_ptr() {
            return Ok(Bound::from_borrowed_ptr(py, value));
        }
    }
    Ok(values.get_item(name)?.unwrap_or_else(|| py.None().into_bound(py)))
}

#[inline]
#[allow(clippy::needless_bitwise_bool)] // without branches, the scan is vectorized
fn write_text(text: &str, out: &mut Vec<u8>) {
    // A fold without an early exit is vectorized.
    if text.bytes().fold(false, |found, byte| {
        found | (byte < 0x20) | (byte == b'"') | (byte == b'\\')
    }) {
        serde_json::to_writer(out, text).expect("a vector takes any bytes");
    } else {
        out.push(b'"');
        out.extend_from_slice(text.as_bytes());
        out.push(b'"');
    }
}

fn write_base64(data: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for chunk in data.chunks(3) {
        let bits = chunk.iter().fold(0, |bits, &byte| bits << 8 | usize::from(byte)) << (24 - 8 * chunk.len());
        out.extend((0..4).map(|at| {
            if at > chunk.len() {
                b'='
            } else {
                BASE64[bits >> (18 - 6 * at) & 63]
            }
        }));
    }
    out.push(b'"');
}

/// Takes a decimal without an exponent that has exactly `scale` places and at most 38 digits.
fn write_decimal(text: &str, scale: usize, format: DecimalFormat, out: &mut Vec<u8>) -> Option<()> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if fraction.len() != scale || whole.len() + scale > 38 {
        return None;
    }
    let mut number = 0_i128;
    for byte in whole.bytes().chain(fraction.bytes()) {
        number = number * 10 + i128::from(char::from(byte).to_digit(10)?);
    }
    match format {
        DecimalFormat::Number => out.extend_from_slice(text.as_bytes()),
        DecimalFormat::Text => write_text(text, out),
        DecimalFormat::Base64 => {
            let number = if digits.len() < text.len() { -number } else { number };
            let sign_bits = if number < 0 {
                number.leading_ones()
            } else {
                number.leading_zeros()
            };
            write_base64(&number.to_be_bytes()[(sign_bits as usize - 1) / 8..], out);
        }
    }
    Some(())
}

/// Writes ISO 8601 as Python's `isoformat` does.
fn write_moment(days: i64, clock_us: Option<i64>, out: &mut Vec<u8>) -> Option<()> {
    let Date(year, month, day) = Date::from_days(days)?;
    let mut put = |separator: u8, number: i64, digits: u32| {
        out.push(separator);
        out.extend(
            (0..digits)
                .rev()
                .map(|place| b'0' + (number as u32 / 10_u32.pow(place) % 10) as u8),
        );
    };
    put(b'"', year.into(), 4);
    put(b'-', month.into(), 2);
    put(b'-', day.into(), 2);
    if let Some(us) = clock_us {
        put(b'T', us / 3_600_000_000, 2);
        put(b':', us / 60_000_000 % 60, 2);
        put(b':', us / 1_000_000 % 60, 2);
        if us % 1_000_000 > 0 {
            put(b'.', us % 1_000_000, 6);
        }
    }
    out.push(b'"');
    Some(())
}

#[pyclass(frozen, module = "ottla._native")]
pub struct SchemaJsonWriter {
    root: Node,
    prefix: Vec<u8>,
    suffix: Vec<u8>,
}

#[pymethods]
impl SchemaJsonWriter {
    #[new]
    fn new(plan: &Bound<'_, PyAny>, prefix: Vec<u8>, suffix: Vec<u8>) -> PyResult<Self> {
        Ok(Self {
            root: Node::new(plan)?,
            prefix,
            suffix,
        })
    }

    fn write<'py>(&self, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        let mut out = Vec::with_capacity(self.prefix.len() + 1000);
        out.extend_from_slice(&self.prefix);
        self.root.write(value, &mut out)?;
        out.extend_from_slice(&self.suffix);
        Ok(PyBytes::new(value.py(), &out))
    }
}
