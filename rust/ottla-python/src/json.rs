//! Writes the JSON of plain values, byte for byte as Python's `json` module does. That module gets all other values.

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};
use pyo3::{PyTraverseError, PyVisit};

/// A deeper value may be circular.
const DEPTH_MAX: usize = 32;

#[pyclass(frozen, module = "ottla._native")]
pub struct JsonEncoder {
    otherwise: Py<PyAny>,
}

impl JsonEncoder {
    #[inline]
    pub fn encode<'py>(&self, value: &Bound<'py, PyAny>, scratch: &mut Vec<u8>) -> PyResult<Bound<'py, PyAny>> {
        scratch.clear();
        match write(value, scratch, 0) {
            Some(()) => Ok(PyBytes::new(value.py(), scratch).into_any()),
            None => self.otherwise.bind(value.py()).call1((value,)),
        }
    }
}

#[pymethods]
impl JsonEncoder {
    #[new]
    fn new(otherwise: Py<PyAny>) -> Self {
        Self { otherwise }
    }

    fn __call__<'py>(&self, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.encode(value, &mut Vec::with_capacity(256))
    }

    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.otherwise)
    }
}

/// Returns `None` for subclasses, other types, keys that are not strings, integers beyond 64 bits, NaN and infinities.
pub fn write(value: &Bound<'_, PyAny>, out: &mut Vec<u8>, depth: usize) -> Option<()> {
    if let Ok(text) = value.cast_exact::<PyString>() {
        serde_json::to_writer(out, text.to_str().ok()?).ok()
    } else if value.is_exact_instance_of::<PyInt>() {
        serde_json::to_writer(out, &value.extract::<i64>().ok()?).ok()
    } else if let Ok(number) = value.cast_exact::<PyFloat>() {
        let number = Some(number.value()).filter(|number| number.is_finite())?;
        if number == 0.0 || (1e-4..1e16).contains(&number.abs()) {
            return serde_json::to_writer(out, &number).ok();
        }
        out.extend_from_slice(value.repr().ok()?.to_str().ok()?.as_bytes()); // Python formats exponents differently
        Some(())
    } else if let Ok(fields) = value.cast_exact::<PyDict>() {
        write_all(out, *b"{}", fields, depth, |(name, field), out| {
            serde_json::to_writer(&mut *out, name.cast_exact::<PyString>().ok()?.to_str().ok()?).ok()?;
            out.push(b':');
            write(&field, out, depth + 1)
        })
    } else if let Ok(items) = value.cast_exact::<PyList>() {
        write_all(out, *b"[]", items, depth, |item, out| write(&item, out, depth + 1))
    } else if let Ok(items) = value.cast_exact::<PyTuple>() {
        write_all(out, *b"[]", items, depth, |item, out| write(&item, out, depth + 1))
    } else if value.is_none() {
        serde_json::to_writer(out, &()).ok()
    } else {
        serde_json::to_writer(out, &value.cast::<PyBool>().ok()?.is_true()).ok()
    }
}

fn write_all<T>(
    out: &mut Vec<u8>,
    brackets: [u8; 2],
    items: impl IntoIterator<Item = T>,
    depth: usize,
    write_item: impl Fn(T, &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    if depth == DEPTH_MAX {
        return None;
    }
    out.push(brackets[0]);
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_item(item, out)?;
    }
    out.push(brackets[1]);
    Some(())
}
