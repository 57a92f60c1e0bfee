//! `FetchedRecords`: one partition's records from a Fetch response. The consumer takes them in slices.

use std::sync::{Arc, Mutex};

use ottla_client::cursor::Cursor;
use ottla_client::fetched::{Fetched, is_compressed};
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyString;

use crate::delivery::lock;
use crate::fetched::{Batch, ConsumerRecord};
use crate::record_slice::RecordSlice;

/// The default limit on the bytes that one call decompresses. The call's last batch may exceed it.
const STEP_BYTES: usize = 8 << 20;

#[pyclass(frozen, module = "ottla._native")]
pub struct FetchedRecords {
    topic: Arc<Py<PyString>>,
    partition: i32,
    cursor: Mutex<Cursor<Batch, PyBackedBytes>>,
}

impl FetchedRecords {
    fn read(&self, records: usize, bytes_max: usize) {
        lock(&self.cursor).read(records, bytes_max, |records| Batch {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            records,
        });
    }
}

#[pymethods]
impl FetchedRecords {
    #[new]
    #[pyo3(signature = (topic, partition, data, fetch_offset, aborted, *, ahead_bytes=STEP_BYTES))]
    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn new(
        py: Python<'_>,
        topic: Py<PyString>,
        partition: i32,
        data: PyBackedBytes,
        fetch_offset: i64,
        aborted: Vec<(i64, i64)>,
        ahead_bytes: usize,
    ) -> Self {
        // Keep the GIL for small uncompressed data: parsing it takes less time than reacquiring a contended GIL.
        let is_quick = data.len() < 2 << 20 && !is_compressed(&data);
        let read = || {
            let fetched = Fetched::new(data, fetch_offset, &aborted, EXPANSION_LIMIT_BYTES);
            let made = Self {
                topic: topic.into(),
                partition,
                cursor: Mutex::new(Cursor::new(fetched, fetch_offset)),
            };
            made.read(usize::MAX, ahead_bytes);
            made
        };
        if is_quick { read() } else { py.detach(read) }
    }

    fn take(&self, py: Python<'_>, records_max: usize) -> Vec<ConsumerRecord> {
        self.take_slice(py, records_max).records()
    }

    fn take_slice(&self, py: Python<'_>, records_max: usize) -> RecordSlice {
        if lock(&self.cursor).lacks(records_max) {
            py.detach(|| self.read(records_max, STEP_BYTES));
        }
        let runs = lock(&self.cursor).take(records_max);
        RecordSlice { runs }
    }

    #[getter]
    fn next_offset(&self) -> i64 {
        lock(&self.cursor).fetched.next_offset
    }

    #[getter]
    fn error(&self) -> Option<String> {
        lock(&self.cursor).fetched.error.clone()
    }

    #[getter]
    fn expanded_bytes(&self) -> usize {
        lock(&self.cursor).fetched.expanded_bytes
    }

    #[getter]
    fn available(&self) -> usize {
        lock(&self.cursor).available()
    }

    #[getter]
    fn is_empty(&self) -> bool {
        lock(&self.cursor).is_empty()
    }

    #[getter]
    fn position(&self) -> i64 {
        lock(&self.cursor).position()
    }

    #[getter]
    fn leader_epoch(&self) -> i32 {
        lock(&self.cursor).leader_epoch()
    }
}
