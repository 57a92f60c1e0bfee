//! `FetchedRecords`: one partition's share of a Fetch response, which the consumer takes in slices.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use ottla_client::fetched::read_fetched;
use ottla_record::batch::BatchView;
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyString;

use crate::fetched::{Batch, ConsumerRecord};
use crate::record_slice::RecordSlice;

struct Waiting {
    batches: VecDeque<Arc<Batch>>,
    /// Of the first batch: what was handed out already.
    index: usize,
    position: i64,
    leader_epoch: i32,
}

#[pyclass(frozen, module = "ottla._native")]
pub struct FetchedRecords {
    waiting: Mutex<Waiting>,
    #[pyo3(get)]
    next_offset: i64,
    #[pyo3(get)]
    error: Option<String>,
}

impl FetchedRecords {
    fn waiting(&self) -> std::sync::MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[pymethods]
impl FetchedRecords {
    #[new]
    #[allow(clippy::needless_pass_by_value)] // taken over from Python
    fn new(
        py: Python<'_>,
        topic: Py<PyString>,
        partition: i32,
        data: PyBackedBytes,
        fetch_offset: i64,
        aborted: Vec<(i64, i64)>,
    ) -> Self {
        let read = || read_fetched(&data, fetch_offset, &aborted, EXPANSION_LIMIT_BYTES);
        // Plain records are read sooner than a busy application gives the GIL back.
        let fetched = if data.len() < 2 << 20 && !is_compressed(&data) {
            read()
        } else {
            py.detach(read)
        };
        let batch = |records| {
            Arc::new(Batch {
                topic: topic.clone_ref(py),
                partition,
                records,
            })
        };
        let is_empty = fetched.batches.is_empty();
        Self {
            waiting: Mutex::new(Waiting {
                batches: fetched.batches.into_iter().map(batch).collect(),
                index: 0,
                position: if is_empty { fetched.next_offset } else { fetch_offset },
                leader_epoch: -1,
            }),
            next_offset: fetched.next_offset,
            error: fetched.error,
        }
    }

    fn take(&self, records_max: usize) -> Vec<ConsumerRecord> {
        self.take_slice(records_max).records()
    }

    fn take_slice(&self, records_max: usize) -> RecordSlice {
        let mut waiting = self.waiting();
        let (mut runs, mut left) = (Vec::new(), records_max);
        while let Some(batch) = waiting.batches.front().cloned() {
            let end = batch.records.len().min(waiting.index.saturating_add(left));
            if end > waiting.index {
                runs.push((Arc::clone(&batch), waiting.index..end));
            }
            left -= end - waiting.index;
            waiting.index = end;
            if end < batch.records.len() {
                break;
            }
            waiting.batches.pop_front();
            waiting.index = 0;
        }
        if let Some((batch, range)) = runs.last() {
            let last = ConsumerRecord::at(batch, range.end - 1);
            waiting.position = last.offset() + 1;
            waiting.leader_epoch = last.leader_epoch();
        }
        if waiting.batches.is_empty() {
            waiting.position = self.next_offset;
        }
        RecordSlice { runs }
    }

    #[getter]
    fn is_empty(&self) -> bool {
        self.waiting().batches.is_empty()
    }

    #[getter]
    fn position(&self) -> i64 {
        self.waiting().position
    }

    #[getter]
    fn leader_epoch(&self) -> i32 {
        self.waiting().leader_epoch
    }
}

fn is_compressed(data: &[u8]) -> bool {
    BatchView::parse(data).is_ok_and(|batch| batch.attributes() & 7 != 0)
}
