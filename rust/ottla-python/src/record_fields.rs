//! Keys, values and headers of a record that Python passes to the producer.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyByteArray, PyBytes, PyList, PyMapping, PyMemoryView, PyString, PyTuple};

use crate::records::header_key_bytes;

pub fn is_buffer(object: &Bound<'_, PyAny>) -> bool {
    object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>()
}

/// Extracts a bytes-like object or null.
#[inline]
pub fn blob<'py>(object: &Bound<'py, PyAny>, what: &str) -> PyResult<Option<Bound<'py, PyBytes>>> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(Some(bytes.clone()));
    }
    if object.is_none() {
        return Ok(None);
    }
    if is_buffer(object) {
        let copied = object.py().get_type::<PyBytes>().call1((object,))?;
        return Ok(Some(copied.cast_into()?));
    }
    let hint = if object.cast::<PyString>().is_ok() {
        ": encode it"
    } else {
        ""
    };
    let kind = object.get_type().name()?;
    Err(PyTypeError::new_err(format!(
        "a {what} must be bytes or None, not {kind}{hint}"
    )))
}

/// Extracts headers from pairs or a mapping.
#[inline]
pub fn read_headers(headers: &Bound<'_, PyAny>) -> PyResult<Vec<(PyBackedBytes, Option<PyBackedBytes>)>> {
    if headers.cast::<PyTuple>().is_ok_and(PyTupleMethods::is_empty) {
        return Ok(Vec::new());
    }
    let items = if headers.is_instance_of::<PyList>() || headers.is_instance_of::<PyTuple>() {
        headers.clone()
    } else if let Ok(mapping) = headers.cast::<PyMapping>() {
        mapping.items()?.into_any()
    } else {
        headers.clone()
    };
    let mut read = Vec::new();
    for item in items.try_iter()? {
        let (name, value): (Bound<'_, PyAny>, Bound<'_, PyAny>) = item?
            .extract()
            .map_err(|_| PyTypeError::new_err("headers must be pairs of a name and bytes or None"))?;
        let name = name
            .cast_into::<PyString>()
            .map_err(|_| PyTypeError::new_err("the name of a header must be a str"))?;
        let value = blob(&value, "header")?.map(PyBackedBytes::from);
        read.push((header_key_bytes(&name)?, value));
    }
    Ok(read)
}
