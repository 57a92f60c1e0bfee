//! Records for `ottla.streams`. Streams reads every field of a record, so all fields are created eagerly in one call. A
//! record owns its fields, so caching the record does not keep its batch alive.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple};

use crate::fetched::ConsumerRecord;

#[pyclass(frozen, get_all, module = "ottla._native")]
pub struct SourceRecord {
    topic: Py<PyString>,
    partition: i32,
    offset: i64,
    timestamp: Py<PyAny>,
    key: Py<PyAny>,
    value: Py<PyAny>,
    headers: Py<PyTuple>,
}

#[pyfunction]
pub fn source_records<'py>(records: &Bound<'py, PyList>) -> PyResult<Vec<Bound<'py, PyList>>> {
    let py = records.py();
    let bytes = |data: Option<&[u8]>| data.map_or_else(|| py.None(), |data| PyBytes::new(py, data).into_any().unbind());
    let no_headers = PyTuple::empty(py);
    let (mut runs, mut run, mut place) = (Vec::new(), PyList::empty(py), None);
    for item in records {
        let consumed = item.cast::<ConsumerRecord>()?.get();
        let (batch, record) = (&consumed.batch, consumed.record());
        let here = Some((batch.topic.as_ptr(), batch.partition));
        if place != here {
            (run, place) = (PyList::empty(py), here);
            runs.push(run.clone());
        }
        let headers = match record.headers.iter().next() {
            Some(_) => consumed.headers(py)?,
            None => no_headers.clone(),
        };
        run.append(SourceRecord {
            topic: batch.topic.clone_ref(py),
            partition: batch.partition,
            offset: batch.records.offset(&record),
            timestamp: batch
                .records
                .timestamp_ms(&record)
                .into_pyobject(py)?
                .into_any()
                .unbind(),
            key: bytes(record.key),
            value: bytes(record.value),
            headers: headers.unbind(),
        })?;
    }
    Ok(runs)
}
