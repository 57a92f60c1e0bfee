//! The per-record work of `ottla.client`'s producer: appending records, and completing batches from responses.
//!
//! No Python code may run while the accumulator is locked. The interpreter could otherwise switch to another thread,
//! which would block on the lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ottla_client::accumulator::{Accumulator, AccumulatorOptions, ProducerBatch, Rejection};
use ottla_client::sequences::Sequences;
use ottla_io::loans::{Loan, Remaining, write_at_once};
use ottla_record::builder::{BatchOptions, NewRecord};
use ottla_record::compression::{Codec, Compression};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyString, PyTuple};

use crate::delivery::{Delivery, Outcome, State, lock};
use crate::record_fields::{blob, is_buffer, read_headers};

/// The maximum time that a producer runs without yielding to other tasks, in microseconds.
const CHECKPOINT_AFTER_US: u64 = 1_000;

type Batch = ProducerBatch<Arc<Outcome>>;

#[pyclass(frozen, module = "ottla._native")]
pub struct PendingBatch {
    batch: Mutex<Option<Batch>>,
    #[pyo3(get)]
    topic: Py<PyString>,
    #[pyo3(get)]
    partition: i32,
    #[pyo3(get)]
    leader_id: i32,
    #[pyo3(get)]
    attempts: u32,
    #[pyo3(get)]
    record_count: i32,
    #[pyo3(get)]
    size_bytes: usize,
    /// Whether the accumulator counts the batch as in flight for its partition.
    in_flight: bool,
}

impl PendingBatch {
    fn take(&self) -> PyResult<Batch> {
        let batch = lock(&self.batch).take();
        batch.ok_or_else(|| PyValueError::new_err("the batch is already completed or in use"))
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct RecordAccumulator {
    inner: Mutex<Accumulator<Arc<Outcome>>>,
    sequences: Mutex<Sequences>,
    loans: Mutex<Vec<Loan<Arc<Outcome>>>>,
    compression: Compression,
    started: Instant,
    /// When the producer last yielded to other tasks, on the monotonic clock and on the wall clock. Reading a clock
    /// costs as much as appending a short record, so an append reads only the wall clock, which it needs for the
    /// timestamp anyway.
    checkpoint_us: AtomicU64,
    checkpoint_wall_us: AtomicU64,
    unheard: Mutex<Vec<(Arc<Outcome>, i32)>>,
    is_interrupted: AtomicBool,
    on_earlier: Py<PyAny>,
    on_unencrypted: Py<PyAny>,
    wait: Arc<Py<PyAny>>,
}

/// An appended record's batch outcome, index and timestamp, or the reason why the record was not appended.
type Taken = Result<(Arc<Outcome>, i32, i64), &'static str>;

#[derive(IntoPyObject)]
enum Appended {
    Delivery(Delivery),
    Rejection(&'static str),
}

struct Fields<'a, 'py> {
    topic: &'a Bound<'py, PyString>,
    value: &'a Bound<'py, PyAny>,
    key: &'a Bound<'py, PyAny>,
    partition: Option<i32>,
    headers: Option<&'a Bound<'py, PyAny>>,
    timestamp_ms: Option<i64>,
    /// No more records follow in this call, so a batch that is due may be written at once.
    is_last: bool,
    /// The caller waits for the acknowledgement next.
    is_awaited: bool,
}

impl RecordAccumulator {
    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    fn now_ms(&self) -> i64 {
        (self.now_us() / 1_000) as i64
    }

    fn take(&self, fields: &Fields<'_, '_>) -> PyResult<Taken> {
        let py = fields.topic.py();
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Ok(Err("failure"));
        }
        let now_ms = (self.checkpoint_us.load(Ordering::Relaxed) / 1_000) as i64;
        let at_wall_us = wall_us();
        if at_wall_us.abs_diff(self.checkpoint_wall_us.load(Ordering::Relaxed)) >= CHECKPOINT_AFTER_US {
            return Ok(Err("checkpoint"));
        }
        let (key, value) = (blob(fields.key, "key")?, blob(fields.value, "value")?);
        let headers = fields.headers.map(read_headers).transpose()?.unwrap_or_default();
        let headers: Vec<(&[u8], Option<&[u8]>)> = headers.iter().map(|(k, v)| (&**k, v.as_deref())).collect();
        let timestamp_ms = fields.timestamp_ms.unwrap_or((at_wall_us / 1_000) as i64);
        let record = NewRecord {
            timestamp_ms,
            key: key.as_ref().map(PyBytesMethods::as_bytes),
            value: value.as_ref().map(PyBytesMethods::as_bytes),
            headers: &headers,
        };
        let name = fields.topic.to_str()?;
        let (taken, remaining) = {
            let mut inner = lock(&self.inner);
            let appended = inner.append(name, fields.partition, &record, now_ms, |_, partition| {
                Outcome::new(fields.topic.clone().unbind(), partition, Arc::clone(&self.wait))
            });
            match appended {
                Ok(appended) => {
                    let (outcome, index, mut is_earlier) =
                        (Arc::clone(appended.handle), appended.index, appended.is_earlier);
                    is_earlier |= fields.is_awaited && inner.await_appended(outcome.partition, now_ms);
                    let remaining = if !is_earlier {
                        Remaining::Nothing
                    } else if !fields.is_last {
                        Remaining::Wake
                    } else {
                        let (loans, sequences) = (&mut lock(&self.loans), &mut lock(&self.sequences));
                        write_at_once(
                            loans,
                            &mut inner,
                            sequences,
                            self.compression,
                            outcome.partition,
                            now_ms,
                        )
                    };
                    (Ok((outcome, index)), remaining)
                }
                Err(rejection) => (Err(rejection), Remaining::Nothing),
            }
        };
        match remaining {
            Remaining::Nothing => {}
            Remaining::Wake => drop(self.on_earlier.call0(py)?),
            Remaining::Encrypt(socket) => drop(self.on_unencrypted.call1(py, (socket,))?),
        }
        Ok(match taken {
            Ok((outcome, index)) => Ok((outcome, index, timestamp_ms)),
            Err(Rejection::UnknownTopic) => Err("topic"),
            Err(Rejection::UnknownPartition) => Err("partition"),
            Err(Rejection::Full) => Err("memory"),
            Err(Rejection::TooLarge) => Err("size"),
        })
    }

    fn pending(py: Python<'_>, batches: Vec<Batch>, in_flight: bool) -> Vec<PendingBatch> {
        let pending = |batch: Batch| PendingBatch {
            topic: batch.handle.topic.clone_ref(py),
            partition: batch.partition,
            leader_id: batch.leader_id,
            attempts: batch.attempts,
            record_count: batch.record_count(),
            size_bytes: batch.size_bytes(),
            in_flight,
            batch: Mutex::new(Some(batch)),
        };
        batches.into_iter().map(pending).collect()
    }

    fn release(&self, batch: &PendingBatch) -> PyResult<Batch> {
        let taken = batch.take()?;
        if batch.in_flight {
            lock(&self.inner).release(&taken);
        }
        Ok(taken)
    }
}

#[pymethods]
impl RecordAccumulator {
    #[new]
    #[pyo3(signature = (*, compression, level, batch_bytes_max, memory_bytes_max, record_bytes_max, linger_ms,
        delivery_timeout_ms, seed, on_earlier, on_unencrypted, wait))]
    #[allow(clippy::too_many_arguments)] // keyword-only in Python
    fn new(
        compression: &str,
        level: Option<i32>,
        batch_bytes_max: usize,
        memory_bytes_max: usize,
        record_bytes_max: usize,
        linger_ms: i64,
        delivery_timeout_ms: i64,
        seed: u64,
        on_earlier: Py<PyAny>,
        on_unencrypted: Py<PyAny>,
        wait: Py<PyAny>,
    ) -> PyResult<Self> {
        let codec = Codec::from_name(compression).ok_or_else(|| {
            PyValueError::new_err(format!(
                "unknown codec {compression:?}: use none, gzip, snappy, lz4 or zstd"
            ))
        })?;
        let options = AccumulatorOptions {
            batch_bytes_max,
            memory_bytes_max,
            record_bytes_max,
            linger_ms,
            delivery_timeout_ms,
        };
        Ok(Self {
            inner: Mutex::new(Accumulator::new(options, seed)),
            sequences: Mutex::default(),
            loans: Mutex::default(),
            compression: Compression { codec, level },
            started: Instant::now(),
            checkpoint_us: AtomicU64::new(0),
            checkpoint_wall_us: AtomicU64::new(wall_us()),
            unheard: Mutex::new(Vec::new()),
            is_interrupted: AtomicBool::new(false),
            on_earlier,
            on_unencrypted,
            wait: Arc::new(wait),
        })
    }

    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn set_leaders(&self, topic: &str, leader_ids: Vec<i32>) {
        lock(&self.inner).set_leaders(topic, &leader_ids);
    }

    #[pyo3(signature = (topic, value, key, partition, headers, timestamp_ms, is_awaited = false, /))]
    #[allow(clippy::too_many_arguments)] // the fields of a record
    fn append<'py>(
        &self,
        topic: &Bound<'py, PyString>,
        value: &Bound<'py, PyAny>,
        key: &Bound<'py, PyAny>,
        partition: Option<i32>,
        headers: Option<&Bound<'py, PyAny>>,
        timestamp_ms: Option<i64>,
        is_awaited: bool,
    ) -> PyResult<Appended> {
        // Checked here, because the same test in Python would cost a plain `send` 5 %.
        if !topic.is_exact_instance_of::<PyString>() && topic.hasattr(intern!(topic.py(), "value_serde"))? {
            return Ok(Appended::Rejection("typed"));
        }
        let fields = Fields {
            topic,
            value,
            key,
            partition,
            headers,
            timestamp_ms,
            is_last: true,
            is_awaited,
        };
        Ok(match self.take(&fields)? {
            Ok((outcome, index, timestamp_ms)) => Appended::Delivery(Delivery::new(outcome, index, 1, timestamp_ms)),
            Err(rejection) => Appended::Rejection(rejection),
        })
    }

    #[allow(clippy::type_complexity)] // the Python stub documents the parts of the result
    fn append_many<'py>(
        &self,
        topic: Option<&Bound<'py, PyString>>,
        records: &Bound<'py, PyIterator>,
        first: Vec<Bound<'py, PyAny>>,
    ) -> PyResult<(Vec<Delivery>, Option<(&'static str, Bound<'py, PyAny>)>)> {
        let py = records.py();
        let none = py.None().into_bound(py);
        let mut batches: BTreeMap<*const Outcome, (Arc<Outcome>, i32, i32)> = BTreeMap::new();
        let mut rejected = None;
        let mut next = first.into_iter().next().map(Ok);
        while let Some(record) = next.take().or_else(|| records.clone().next()) {
            let record = record?;
            let taken = match (topic, record.cast::<PyTuple>()) {
                (Some(topic), Ok(pair)) if pair.len() == 2 => {
                    let (key, value) = (pair.get_item(0)?, pair.get_item(1)?);
                    self.take(&plain(topic, &key, &value))?
                }
                (None, Ok(row)) if row.len() == 6 => {
                    let (topic, headers) = (row.get_item(0)?, row.get_item(5)?);
                    let (key, value) = (row.get_item(2)?, row.get_item(3)?);
                    let fields = Fields {
                        partition: row.get_item(1)?.extract()?,
                        timestamp_ms: Some(row.get_item(4)?.extract::<i64>()?.max(0)),
                        headers: Some(&headers),
                        ..plain(topic.cast::<PyString>()?, &key, &value)
                    };
                    self.take(&fields)?
                }
                (Some(topic), _) if record.cast::<PyBytes>().is_ok() || record.is_none() || is_buffer(&record) => {
                    self.take(&plain(topic, &none, &record))?
                }
                _ => self.take_whole(topic, &record)?,
            };
            let (outcome, index, _) = match taken {
                Ok(taken) => taken,
                Err(rejection) => {
                    rejected = Some((rejection, record));
                    break;
                }
            };
            let batch = batches.entry(Arc::as_ptr(&outcome)).or_insert((outcome, 0, 0));
            (batch.1, batch.2) = (index, batch.2 + 1);
        }
        let deliveries = batches.into_values();
        let deliveries = deliveries.map(|(outcome, index, count)| Delivery::new(outcome, index, count, -1));
        Ok((deliveries.collect(), rejected))
    }

    fn on_checkpoint(&self) {
        self.checkpoint_us.store(self.now_us(), Ordering::Relaxed);
        self.checkpoint_wall_us.store(wall_us(), Ordering::Relaxed);
    }

    fn drain(&self, py: Python<'_>, flush: bool) -> Vec<PendingBatch> {
        let batches = lock(&self.inner).drain(self.now_ms(), flush);
        Self::pending(py, batches, true)
    }

    fn identify(&self, producer_id: i64, producer_epoch: i16) {
        lock(&self.sequences).restart(producer_id, producer_epoch);
    }

    fn build<'py>(
        &self,
        py: Python<'py>,
        pending: &PendingBatch,
        transactional: bool,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut batch = pending.take()?;
        let options = BatchOptions {
            compression: self.compression,
            transactional,
            ..lock(&self.sequences).number(&mut batch)
        };
        // Keep the GIL if only a checksum is needed: computing it takes less time than reacquiring a contended GIL.
        let sealed = if matches!(self.compression.codec, Codec::None) {
            Ok(())
        } else {
            py.detach(|| batch.seal(&options).map(|_| ()))
        };
        let bytes = sealed.and_then(|()| batch.seal(&options).map(|bytes| PyBytes::new(py, bytes)));
        *lock(&pending.batch) = Some(batch);
        bytes.map_err(|error| PyValueError::new_err(error.to_string()))
    }

    #[pyo3(signature = (pending, *, is_rejected))]
    fn reset_sequences(&self, pending: &PendingBatch, is_rejected: bool) -> bool {
        let mut batch = lock(&pending.batch);
        batch
            .as_mut()
            .is_some_and(|batch| lock(&self.sequences).reset_sequences(batch, is_rejected))
    }

    fn lend(&self, node_id: i32, socket: i32, is_encrypted: bool, prefix: &[u8]) {
        // SAFETY: the caller calls `reclaim`, which needs the GIL, before it closes the socket.
        let loan = unsafe { Loan::new(node_id, socket, is_encrypted, prefix.to_vec()) };
        lock(&self.loans).push(loan);
    }

    fn take_unwritten(&self, socket: i32) -> Vec<u8> {
        let mut loans = lock(&self.loans);
        let loan = loans.iter_mut().find(|loan| loan.socket() == socket);
        loan.map(Loan::take_unwritten).unwrap_or_default()
    }

    fn acknowledge_lent(&self, py: Python<'_>, socket: i32, frame: &[u8]) -> PyResult<Option<f64>> {
        let mut loans = lock(&self.loans);
        let loan = loans.iter_mut().find(|loan| loan.socket() == socket);
        let Some((written, (base_offset, log_append_time_ms))) = loan.and_then(|loan| loan.on_response(frame)) else {
            return Ok(None);
        };
        drop(loans);
        lock(&self.inner).release(&written.batch);
        let state = State::Acknowledged {
            base_offset,
            log_append_time_ms,
        };
        written.batch.handle.settle(py, state)?;
        Ok(Some(written.at.elapsed().as_secs_f64()))
    }

    fn reclaim<'py>(&self, py: Python<'py>, socket: i32) -> Option<(PendingBatch, f64, Bound<'py, PyBytes>)> {
        let written = {
            let mut loans = lock(&self.loans);
            let index = loans.iter().position(|loan| loan.socket() == socket)?;
            loans.swap_remove(index).written?
        };
        let batch = Self::pending(py, vec![written.batch], true).pop()?;
        Some((
            batch,
            written.at.elapsed().as_secs_f64(),
            PyBytes::new(py, &written.rest),
        ))
    }

    fn expire(&self, py: Python<'_>) -> Vec<PendingBatch> {
        let batches = lock(&self.inner).expire(self.now_ms());
        Self::pending(py, batches, false)
    }

    fn clear(&self, py: Python<'_>) -> Vec<PendingBatch> {
        let batches = lock(&self.inner).clear();
        Self::pending(py, batches, false)
    }

    fn next_ready_in_ms(&self, flush: bool) -> Option<i64> {
        let next_ms = lock(&self.inner).next_ready_ms(flush);
        next_ms.map(|next_ms| (next_ms - self.now_ms()).max(0))
    }

    fn without_leader(&self) -> Vec<String> {
        lock(&self.inner)
            .without_leader()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    fn acknowledge(
        &self,
        py: Python<'_>,
        batch: &PendingBatch,
        base_offset: i64,
        log_append_time_ms: i64,
    ) -> PyResult<()> {
        let state = State::Acknowledged {
            base_offset,
            log_append_time_ms,
        };
        self.release(batch)?.handle.settle(py, state)
    }

    fn fail(&self, batch: &PendingBatch, error: &Bound<'_, PyAny>) -> PyResult<()> {
        let outcome = Arc::clone(&self.release(batch)?.handle);
        outcome.settle(error.py(), State::Failed(error.clone().unbind()))?;
        if outcome.awaited.load(Ordering::Relaxed) < i64::from(batch.record_count) {
            lock(&self.unheard).push((outcome, batch.record_count));
            self.is_interrupted.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn retry(&self, batch: &PendingBatch, backoff_ms: i64) -> PyResult<bool> {
        let taken = batch.take()?;
        let expired = lock(&self.inner).retry(taken, self.now_ms(), backoff_ms);
        let is_expired = expired.is_some();
        if is_expired {
            *lock(&batch.batch) = expired;
        }
        Ok(!is_expired)
    }

    fn split(&self, py: Python<'_>, batch: &PendingBatch) -> PyResult<()> {
        let taken = batch.take()?;
        let outcome = &taken.handle;
        let half = || {
            Outcome::new(
                outcome.topic.clone_ref(py),
                outcome.partition,
                Arc::clone(&outcome.wait),
            )
        };
        let (second_at, halves) = lock(&self.inner).split(&taken, half);
        for half in &halves {
            // `awaited` counts the records whose result the application has waited for. It is unknown which half holds
            // those records, so copy the original batch's count to both halves.
            half.awaited
                .store(outcome.awaited.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        outcome.settle(py, State::Split(second_at, halves))
    }

    fn take_unawaited_error(&self, py: Python<'_>) -> Option<(Py<PyAny>, i64)> {
        let failed = std::mem::take(&mut *lock(&self.unheard));
        self.is_interrupted.store(false, Ordering::Relaxed);
        let (mut first, mut lost) = (None, 0);
        for (outcome, count) in failed {
            let unheard = i64::from(count) - outcome.awaited.load(Ordering::Relaxed);
            if unheard <= 0 {
                continue;
            }
            lost += unheard;
            if let State::Failed(error) = &*lock(&outcome.state) {
                first.get_or_insert_with(|| error.clone_ref(py));
            }
        }
        first.map(|first| (first, lost))
    }

    fn mark(&self) -> u64 {
        lock(&self.inner).mark()
    }

    fn is_settled(&self, mark: u64) -> bool {
        lock(&self.inner).is_settled(mark)
    }

    #[getter]
    fn buffered_bytes(&self) -> usize {
        lock(&self.inner).buffered_bytes()
    }
}

impl RecordAccumulator {
    /// Appends a record given as an object (`ottla.client.ProducerRecord`).
    fn take_whole<'py>(&self, topic: Option<&Bound<'py, PyString>>, record: &Bound<'py, PyAny>) -> PyResult<Taken> {
        let field = |name: &str| {
            record.getattr(name).map_err(|_| {
                let kind = record.get_type();
                PyTypeError::new_err(format!(
                    "send_many takes ProducerRecord, or with a topic bytes, None and (key, value), not {kind}"
                ))
            })
        };
        let own: Option<Bound<'_, PyString>> = field("topic")?.extract()?;
        let topic = own
            .as_ref()
            .or(topic)
            .ok_or_else(|| PyTypeError::new_err("a record has no topic"))?;
        let (value, key, headers) = (field("value")?, field("key")?, field("headers")?);
        let fields = Fields {
            topic,
            value: &value,
            key: &key,
            partition: field("partition")?.extract()?,
            headers: Some(&headers),
            timestamp_ms: field("timestamp_ms")?.extract()?,
            is_last: false,
            is_awaited: false,
        };
        self.take(&fields)
    }
}

fn wall_us() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_secs() * 1_000_000 + u64::from(since_epoch.subsec_micros())
}

fn plain<'a, 'py>(
    topic: &'a Bound<'py, PyString>,
    key: &'a Bound<'py, PyAny>,
    value: &'a Bound<'py, PyAny>,
) -> Fields<'a, 'py> {
    Fields {
        topic,
        value,
        key,
        partition: None,
        headers: None,
        timestamp_ms: None,
        is_last: false,
        is_awaited: false,
    }
}
