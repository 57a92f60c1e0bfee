//! The results of produced records. Each batch has one `Outcome`, which the `Delivery` objects of its records share.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;
use pyo3::types::PyString;

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub enum State {
    /// The batch has no result yet. Holds the event that tasks wait on, if any task is waiting.
    Waiting(Option<Py<PyAny>>),
    Acknowledged {
        base_offset: i64,
        log_append_time_ms: i64,
    },
    Failed(Py<PyAny>),
    /// The batch was too large for the broker and was split. Holds the index of the second half's first record, and the
    /// outcomes of both halves.
    Split(i32, [Arc<Outcome>; 2]),
}

/// The result of one batch.
pub struct Outcome {
    pub topic: Py<PyString>,
    pub partition: i32,
    pub wait: Arc<Py<PyAny>>,
    pub state: Mutex<State>,
    /// The number of this batch's records for which the application has waited on the `Delivery`.
    pub awaited: AtomicI64,
}

impl Outcome {
    pub fn new(topic: Py<PyString>, partition: i32, wait: Arc<Py<PyAny>>) -> Arc<Self> {
        Arc::new(Self {
            topic,
            partition,
            wait,
            state: Mutex::new(State::Waiting(None)),
            awaited: AtomicI64::new(0),
        })
    }

    pub fn settle(&self, py: Python<'_>, state: State) -> PyResult<()> {
        let before = std::mem::replace(&mut *lock(&self.state), state);
        if let State::Waiting(Some(event)) = before {
            event.call_method0(py, "set")?;
        }
        Ok(())
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct Delivery {
    outcome: Arc<Outcome>,
    index: i32,
    /// The number of records that this delivery covers. After `append_many` it may be more than one, and `index` then
    /// refers to the last record.
    #[pyo3(get)]
    count: i32,
    timestamp_ms: i64,
    is_awaited: AtomicBool,
}

impl Delivery {
    pub fn new(outcome: Arc<Outcome>, index: i32, count: i32, timestamp_ms: i64) -> Self {
        Self {
            outcome,
            index,
            count,
            timestamp_ms,
            is_awaited: AtomicBool::new(false),
        }
    }

    fn mark_awaited(&self) {
        if !self.is_awaited.swap(true, Ordering::Relaxed) {
            self.outcome.awaited.fetch_add(i64::from(self.count), Ordering::Relaxed);
            let outcome = self.resolve().0;
            if !Arc::ptr_eq(&outcome, &self.outcome) {
                outcome.awaited.fetch_add(i64::from(self.count), Ordering::Relaxed);
            }
        }
    }

    /// Returns the outcome of the batch that now holds the record, and the record's index in it. Both change when a
    /// batch is split.
    fn resolve(&self) -> (Arc<Outcome>, i32) {
        let (mut outcome, mut index) = (Arc::clone(&self.outcome), self.index);
        loop {
            let next = match &*lock(&outcome.state) {
                State::Split(second_at, halves) => {
                    let is_second = index >= *second_at;
                    index -= if is_second { *second_at } else { 0 };
                    Arc::clone(&halves[usize::from(is_second)])
                }
                _ => break,
            };
            outcome = next;
        }
        (outcome, index)
    }
}

#[pymethods]
impl Delivery {
    #[getter]
    fn topic(&self, py: Python<'_>) -> Py<PyString> {
        self.outcome.topic.clone_ref(py)
    }

    #[getter]
    fn partition(&self) -> i32 {
        self.outcome.partition
    }

    #[getter]
    fn is_done(&self) -> bool {
        !matches!(&*lock(&self.resolve().0.state), State::Waiting(_))
    }

    fn wait<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        slf.get().mark_awaited();
        slf.get().outcome.wait.bind(slf.py()).call1((slf,))
    }

    fn __await__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        Self::wait(slf)?.call_method0("__await__")
    }

    fn event<'py>(&self, make: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.mark_awaited();
        let outcome = self.resolve().0;
        if !matches!(&*lock(&outcome.state), State::Waiting(None)) {
            return Ok(match &*lock(&outcome.state) {
                State::Waiting(Some(event)) => Some(event.bind(make.py()).clone()),
                _ => None,
            });
        }
        let new_event = make.call0()?;
        Ok(match &mut *lock(&outcome.state) {
            State::Waiting(event) => Some(event.get_or_insert_with(|| new_event.unbind()).bind(make.py()).clone()),
            _ => None,
        })
    }

    fn parts(&self) -> Vec<Self> {
        if self.count < 2 {
            return Vec::new();
        }
        let state = lock(&self.outcome.state);
        let State::Split(second_at, halves) = &*state else {
            return Vec::new();
        };
        // It is not known which half holds which of this delivery's records, so return one delivery for each whole
        // half. An error in either half is then reported.
        let part = |half: &Arc<Outcome>, last: i32| Self::new(Arc::clone(half), last, i32::MAX / 2, -1);
        vec![part(&halves[0], second_at - 1), part(&halves[1], 0)]
    }

    #[getter]
    fn error(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        match &*lock(&self.resolve().0.state) {
            State::Failed(error) => Some(error.clone_ref(py)),
            _ => None,
        }
    }

    fn place(&self) -> Option<(i64, i64)> {
        let (outcome, index) = self.resolve();
        match *lock(&outcome.state) {
            State::Acknowledged {
                base_offset,
                log_append_time_ms,
            } => Some((
                if base_offset < 0 {
                    -1
                } else {
                    base_offset + i64::from(index)
                },
                if log_append_time_ms < 0 {
                    self.timestamp_ms
                } else {
                    log_append_time_ms
                },
            )),
            _ => None,
        }
    }

    fn __repr__(&self, py: Python<'_>) -> String {
        let at = format!("{}-{}", self.outcome.topic.bind(py), self.outcome.partition);
        match (self.place(), self.error(py)) {
            (Some((offset, _)), _) => format!("<Delivery to {at}, written at offset {offset}>"),
            (_, Some(error)) => format!("<Delivery to {at}, failed: {}>", error.bind(py)),
            _ => format!("<Delivery to {at}, pending>"),
        }
    }
}
