//! Serializes the records that reach a sink.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};

use super::serdes::Serializer;

/// Returns the serialized object and its size.
#[inline]
fn write<'py>(
    serializer: &Serializer<'_, 'py>,
    object: &Bound<'py, PyAny>,
    scratch: &mut Vec<u8>,
) -> PyResult<(Bound<'py, PyAny>, usize)> {
    if object.is_none() {
        return Ok((object.clone(), 0));
    }
    let data = serializer.write(object, scratch)?;
    let size = match data.cast_exact::<PyBytes>() {
        Ok(bytes) => bytes.as_bytes().len(),
        Err(_) => data.len()?,
    };
    Ok((data, size))
}

#[pyfunction]
pub fn append_rows<'py>(
    rows: &Bound<'py, PyList>,
    records: &Bound<'py, PyAny>,
    topic: &Bound<'py, PyString>,
    write_key: &Bound<'py, PyAny>,
    write_value: &Bound<'py, PyAny>,
    size_max: i64,
    otherwise: &Bound<'py, PyAny>,
) -> PyResult<()> {
    let (py, mut scratch) = (rows.py(), Vec::new());
    let (write_key, write_value) = (Serializer::new(write_key)?, Serializer::new(write_value)?);
    let (none, no_headers) = (py.None().into_bound(py), PyTuple::empty(py));
    for record in records.try_iter()? {
        let record = record?.cast_into::<PyTuple>()?;
        let field = |index| record.get_borrowed_item(index);
        let mut append = || -> PyResult<bool> {
            if !field(3)?.is(&no_headers) {
                return Ok(false);
            }
            let (key, key_size) = write(&write_key, &*field(0)?, &mut scratch)?;
            let (value, value_size) = write(&write_value, &*field(1)?, &mut scratch)?;
            if (key_size + value_size) as i64 > size_max {
                return Ok(false);
            }
            rows.append((topic, &none, key, value, field(2)?, &no_headers))?;
            Ok(true)
        };
        match append() {
            Ok(true) => {}
            Err(error) if !error.is_instance_of::<PyException>(py) => return Err(error),
            _ => drop(otherwise.call1(&record)?),
        }
    }
    Ok(())
}
