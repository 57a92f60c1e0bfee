//! `FetchedRecords`: one partition's share of a Fetch response, which the consumer takes in slices.

use std::sync::Mutex;

use ottla_client::cursor::Cursor;
use ottla_client::fetched::read_fetched;
use ottla_record::batch::BatchView;
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyString;

use crate::delivery::lock;
use crate::fetched::{Batch, ConsumerRecord};
use crate::record_slice::RecordSlice;

#[pyclass(frozen, module = "ottla._native")]
pub struct FetchedRecords {
    cursor: Mutex<Cursor<Batch>>,
    #[pyo3(get)]
    next_offset: i64,
    #[pyo3(get)]
    error: Option<String>,
}

#[pymethods]
impl FetchedRecords {
    #[new]
    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn new(
        py: Python<'_>,
        topic: Py<PyString>,
        partition: i32,
        data: PyBackedBytes,
        fetch_offset: i64,
        aborted: Vec<(i64, i64)>,
    ) -> Self {
        let read = || read_fetched(&data, fetch_offset, &aborted, EXPANSION_LIMIT_BYTES);
        // Parsing small uncompressed data is faster than reacquiring the GIL from a busy application.
        let fetched = if data.len() < 2 << 20 && !is_compressed(&data) {
            read()
        } else {
            py.detach(read)
        };
        let batch = |records| Batch {
            topic: topic.clone_ref(py),
            partition,
            records,
        };
        let batches = fetched.batches.into_iter().map(batch);
        Self {
            cursor: Mutex::new(Cursor::new(batches, fetch_offset, fetched.next_offset)),
            next_offset: fetched.next_offset,
            error: fetched.error,
        }
    }

    fn take(&self, records_max: usize) -> Vec<ConsumerRecord> {
        self.take_slice(records_max).records()
    }

    fn take_slice(&self, records_max: usize) -> RecordSlice {
        let runs = lock(&self.cursor).take(records_max);
        RecordSlice { runs }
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

fn is_compressed(data: &[u8]) -> bool {
    BatchView::parse(data).is_ok_and(|batch| batch.attributes() & 7 != 0)
}
