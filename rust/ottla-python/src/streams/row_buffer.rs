//! `RowBuffer`: the rows that an on-disk store keeps in memory.

use ottla_client::row_buffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyList};

use super::serdes::bytes_or_none;
use crate::record_fields::blob;

type Column<'py> = Vec<Bound<'py, PyByteArray>>;

#[pyclass(module = "ottla._native")]
#[derive(Default)]
pub struct RowBuffer(row_buffer::RowBuffer);

impl RowBuffer {
    #[inline]
    fn set(&mut self, key: &[u8], value: &Bound<'_, PyAny>, is_dirty: bool) -> PyResult<()> {
        let value = blob(value, "value")?;
        let value = value.as_ref().map(PyBytesMethods::as_bytes);
        if i32::try_from(key.len() + value.map_or(0, <[u8]>::len)).is_err() {
            return Err(PyValueError::new_err("a row of a store must be smaller than 2 GiB"));
        }
        self.0.put(key, value, is_dirty);
        Ok(())
    }
}

#[pymethods]
impl RowBuffer {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }

    #[getter]
    fn size_bytes(&self) -> isize {
        self.0.size_bytes() as isize
    }

    #[pyo3(signature = (key, default=None, /))]
    fn get<'py>(&self, py: Python<'py>, key: &[u8], default: Option<Bound<'py, PyAny>>) -> Option<Bound<'py, PyAny>> {
        self.0.get(key).map(|(_, value)| bytes_or_none(py, value)).or(default)
    }

    #[pyo3(signature = (key, value, is_dirty=true, /))]
    fn put(&mut self, key: &[u8], value: &Bound<'_, PyAny>, is_dirty: bool) -> PyResult<isize> {
        let before = self.size_bytes();
        self.set(key, value, is_dirty)?;
        Ok(self.size_bytes() - before)
    }

    #[pyo3(signature = (keys, values, is_dirty=true, /))]
    fn put_all(&mut self, keys: &Bound<'_, PyList>, values: &Bound<'_, PyList>, is_dirty: bool) -> PyResult<isize> {
        let before = self.size_bytes();
        for (key, value) in keys.iter().zip(values) {
            self.set(key.cast::<PyBytes>()?.as_bytes(), &value, is_dirty)?;
        }
        Ok(self.size_bytes() - before)
    }

    fn missing<'py>(&self, keys: Vec<Option<Bound<'py, PyBytes>>>) -> Vec<Bound<'py, PyBytes>> {
        let keys = keys.into_iter().flatten();
        keys.filter(|key| self.0.get(key.as_bytes()).is_none()).collect()
    }

    fn take_dirty<'py>(&mut self, py: Python<'py>, count: usize) -> Option<(Column<'py>, Column<'py>, Column<'py>)> {
        let (mut keys, mut values, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        while keys.len().max(deleted.len()) < count
            && let Some((key, value)) = self.0.pop_dirty()
        {
            values.extend(value.map(|value| PyByteArray::new(py, value)));
            if value.is_some() { &mut keys } else { &mut deleted }.push(PyByteArray::new(py, key));
        }
        (keys.len() + deleted.len() > 0).then_some((keys, values, deleted))
    }
}
