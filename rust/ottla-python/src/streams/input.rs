//! A task's input: records stay in their fetched batches until they are processed.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ottla_record::records::Record;
use pyo3::exceptions::{PyException, PyIndexError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyString, PyTuple};

use super::serdes::{Deserializer, bytes_or_none};
use crate::delivery::lock;
use crate::fetched::{Batch, ConsumerRecord};
use crate::record_slice::RecordSlice;

/// Streams reads every field, so all are created at once. Caching a record does not keep its batch alive.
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

impl SourceRecord {
    fn at(py: Python<'_>, batch: &Arc<Batch>, index: usize) -> PyResult<Self> {
        let record = batch.records.record(index);
        let timestamp = batch.records.timestamp_ms(&record).into_pyobject(py)?;
        Ok(Self {
            topic: batch.topic.clone_ref(py),
            partition: batch.partition,
            offset: batch.records.offset(&record),
            timestamp: timestamp.into_any().unbind(),
            key: bytes_or_none(py, record.key).unbind(),
            value: bytes_or_none(py, record.value).unbind(),
            headers: headers(py, batch, index, &record)?.unbind(),
        })
    }
}

fn headers<'py>(py: Python<'py>, batch: &Arc<Batch>, index: usize, record: &Record) -> PyResult<Bound<'py, PyTuple>> {
    if record.headers.is_empty() {
        return Ok(PyTuple::empty(py));
    }
    ConsumerRecord::at(batch, index).headers(py)
}

#[pyfunction]
pub fn source_records(py: Python<'_>, records: &RecordSlice) -> PyResult<Vec<SourceRecord>> {
    let runs = records.runs.iter();
    runs.flat_map(|(batch, range)| range.clone().map(move |index| SourceRecord::at(py, batch, index)))
        .collect()
}

enum Part {
    /// Never empty.
    Fetched(Arc<Batch>, Range<usize>),
    /// Has the attributes of a `SourceRecord`.
    Object(Py<PyAny>),
}

impl Part {
    fn len(&self) -> usize {
        match self {
            Self::Fetched(_, range) => range.len(),
            Self::Object(_) => 1,
        }
    }

    fn clone_ref(&self, py: Python<'_>) -> Self {
        match self {
            Self::Fetched(batch, range) => Self::Fetched(Arc::clone(batch), range.clone()),
            Self::Object(record) => Self::Object(record.clone_ref(py)),
        }
    }

    fn first<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Self::Fetched(batch, range) => Ok(Bound::new(py, SourceRecord::at(py, batch, range.start)?)?.into_any()),
            Self::Object(record) => Ok(record.bind(py).clone()),
        }
    }
}

#[derive(Default)]
struct Parts {
    parts: VecDeque<Part>,
    records: usize,
}

/// Other threads read the length, so no Python code may run while the lock is held.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Default)]
pub struct SourceRecords(Mutex<Parts>);

impl SourceRecords {
    #[inline]
    fn pop(&self) -> Option<Part> {
        let queue = &mut *lock(&self.0);
        queue.records = queue.records.checked_sub(1)?;
        match queue.parts.front_mut()? {
            Part::Fetched(batch, range) if range.len() > 1 => {
                range.start += 1;
                Some(Part::Fetched(Arc::clone(batch), range.start - 1..range.start))
            }
            _ => queue.parts.pop_front(),
        }
    }

    fn put_back(&self, record: Part) {
        let queue = &mut *lock(&self.0);
        queue.records += 1;
        queue.parts.push_front(record);
    }

    /// Returns the parts that hold the first `records` records.
    fn front(&self, py: Python<'_>, records: usize) -> Vec<Part> {
        let (queue, mut seen) = (lock(&self.0), 0);
        let is_needed = |part: &&Part| {
            seen += part.len();
            seen - part.len() < records
        };
        let parts = queue.parts.iter().take_while(is_needed);
        parts.map(|part| part.clone_ref(py)).collect()
    }
}

#[pymethods]
impl SourceRecords {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn __len__(&self) -> usize {
        lock(&self.0).records
    }

    fn extend(&self, records: &Bound<'_, PyAny>) -> PyResult<usize> {
        let (py, mut parts, mut size_bytes) = (records.py(), Vec::new(), 0);
        if let Ok(slice) = records.cast::<RecordSlice>() {
            for (batch, range) in &slice.get().runs {
                size_bytes += batch.records.size_bytes(range.clone());
                parts.push(Part::Fetched(Arc::clone(batch), range.clone()));
            }
        } else {
            for record in records.try_iter()? {
                let record = record?;
                for name in [intern!(py, "key"), intern!(py, "value")] {
                    let field = record.getattr(name)?;
                    size_bytes += if field.is_none() { 0 } else { field.len()? };
                }
                parts.push(Part::Object(record.unbind()));
            }
        }
        let queue = &mut *lock(&self.0);
        queue.records += parts.iter().map(Part::len).sum::<usize>();
        queue.parts.extend(parts);
        Ok(size_bytes)
    }

    fn popleft<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let record = self.pop().ok_or_else(|| PyIndexError::new_err("no records"))?;
        record.first(py)
    }

    fn appendleft(&self, record: Py<PyAny>) {
        self.put_back(Part::Object(record));
    }

    fn peek_keys<'py>(&self, py: Python<'py>, count: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let mut keys = Vec::new();
        for part in self.front(py, count) {
            match part {
                Part::Fetched(batch, range) => {
                    let indexes = range.take(count - keys.len());
                    keys.extend(indexes.map(|index| bytes_or_none(py, batch.records.record(index).key)));
                }
                Part::Object(record) => keys.push(record.bind(py).getattr(intern!(py, "key"))?),
            }
        }
        Ok(keys)
    }
}

/// The end of a time slice.
enum Deadline {
    /// On `time.monotonic`, which needs no call into Python.
    Monotonic(Instant),
    Clock(Py<PyAny>, f64),
}

impl Deadline {
    fn new(clock: Bound<'_, PyAny>, until: f64) -> PyResult<Self> {
        static MONOTONIC: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        if clock.is(MONOTONIC.import(clock.py(), "time", "monotonic")?)
            && let Ok(left) = Duration::try_from_secs_f64(until - clock.call0()?.extract::<f64>()?)
            && let Some(end) = Instant::now().checked_add(left)
        {
            return Ok(Self::Monotonic(end));
        }
        Ok(Self::Clock(clock.unbind(), until))
    }

    #[inline]
    fn has_passed(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(match self {
            Self::Monotonic(end) => Instant::now() > *end,
            Self::Clock(clock, until) => clock.bind(py).call0()?.extract::<f64>()? > *until,
        })
    }
}

#[pyclass(module = "ottla._native")]
pub struct SourceRun {
    queue: Py<SourceRecords>,
    read_key: Deserializer,
    read_value: Deserializer,
    /// The first record, until it has been returned.
    head: Option<Py<PyTuple>>,
    current: Part,
    left: usize,
    deadline: Deadline,
    #[pyo3(get)]
    time: i64,
}

impl SourceRun {
    /// Returns a record's timestamp and its arguments for `process`, or `None` if it has no timestamp.
    #[inline]
    fn read<'py>(&self, py: Python<'py>, part: &Part) -> PyResult<Option<(i64, Bound<'py, PyTuple>)>> {
        let (time, key, value, headers) = match part {
            Part::Fetched(batch, range) => {
                let record = batch.records.record(range.start);
                let time @ 0.. = batch.records.timestamp_ms(&record) else {
                    return Ok(None);
                };
                let (key, headers) = (
                    self.read_key.read(py, record.key)?,
                    headers(py, batch, range.start, &record)?,
                );
                (time, key, self.read_value.read(py, record.value)?, headers.into_any())
            }
            Part::Object(record) => {
                let field = |name| record.bind(py).getattr(name);
                let time @ 0.. = field("timestamp")?.extract::<i64>()? else {
                    return Ok(None);
                };
                let key = self.read_key.read_object(field("key")?)?;
                (
                    time,
                    key,
                    self.read_value.read_object(field("value")?)?,
                    field("headers")?,
                )
            }
        };
        Ok(Some((time, (key, value, time, headers).into_pyobject(py)?)))
    }
}

#[pymethods]
impl SourceRun {
    #[new]
    fn new<'py>(
        head: (Bound<'py, PyAny>, Bound<'py, PyAny>, i64, Bound<'py, PyAny>),
        queue: Py<SourceRecords>,
        read_key: Bound<'py, PyAny>,
        read_value: Bound<'py, PyAny>,
        limit: usize,
        deadline: (Bound<'py, PyAny>, f64),
    ) -> PyResult<Self> {
        let (py, (key, value, time, source)) = (read_key.py(), head);
        let head = (key, value, time, source.getattr(intern!(py, "headers"))?);
        Ok(Self {
            queue,
            read_key: Deserializer::new(read_key)?,
            read_value: Deserializer::new(read_value)?,
            head: Some(head.into_pyobject(py)?.unbind()),
            current: Part::Object(source.unbind()),
            left: limit.saturating_sub(1),
            deadline: Deadline::new(deadline.0, deadline.1)?,
            time,
        })
    }

    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    fn __next__<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyTuple>>> {
        if let Some(head) = self.head.take() {
            return Ok(Some(head.into_bound(py)));
        }
        let left = std::mem::take(&mut self.left);
        if left == 0 || self.deadline.has_passed(py)? {
            return Ok(None);
        }
        let Some(part) = self.queue.get().pop() else {
            return Ok(None);
        };
        match self.read(py, &part) {
            Ok(Some((time, record))) => {
                (self.time, self.current, self.left) = (self.time.max(time), part, left - 1);
                Ok(Some(record))
            }
            other => {
                self.queue.get().put_back(part);
                other
                    .err()
                    .filter(|error| !error.is_instance_of::<PyException>(py))
                    .map_or(Ok(None), Err)
            }
        }
    }

    #[getter]
    fn source<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.current.first(py)
    }

    #[getter]
    fn value<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match &self.current {
            Part::Fetched(batch, range) => Ok(bytes_or_none(py, batch.records.record(range.start).value)),
            Part::Object(record) => record.bind(py).getattr(intern!(py, "value")),
        }
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        self.source(name.py())?.getattr(name)
    }
}
