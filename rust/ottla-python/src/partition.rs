//! `Partition`: gives coordinators and admin request handlers access to one partition's log.

use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use ottla_io::Plane;
use ottla_log::cache::lock;
use ottla_log::config::LogConfig;
use ottla_log::producer_state::Checks;
use ottla_log::verification::{Guard, Verified};
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::partition::{
    AppendState, Appended, BatchesRead, EpochEndOffset, LogEnd, MirrorAppend, Partition as CorePartition,
    PartitionOffsets as CoreOffsets,
};
use ottla_record::control::{MarkerType, TransactionMarker};
use ottla_record::types::Isolation;
use ottla_record::validate::{Origin, ValidatedBatch, validate_produce};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::errors::{into_py, kafka_error};
use crate::locked::{everywhere, locked};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const KAFKA_STORAGE_ERROR: i16 = 56;

type BatchTuple = (i64, i64, usize, bool);
type ProducerTuple = (i64, i16, i32, i64, i32, i64);

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct Partition {
    pub(crate) plane: Arc<Plane>,
    pub(crate) core: Arc<CorePartition>,
    log_dir: usize,
    /// The topic's rules, and the log's settings when they were read. The two change together.
    rules: Mutex<Option<(Arc<LogConfig>, ProduceRules)>>,
}

#[pyclass(frozen, get_all, eq, module = "ottla._native")]
#[derive(Debug, PartialEq, Eq)]
pub struct PartitionOffsets {
    log_start_offset: i64,
    high_watermark: i64,
    last_stable_offset: i64,
    log_end_offset: i64,
    written_offset: i64,
    leader_epoch: i32,
}

#[pyclass(frozen, get_all, eq, module = "ottla._native")]
#[derive(Debug, PartialEq, Eq)]
pub struct CorruptRange {
    first_offset: i64,
    end_offset: i64,
    reason: String,
}

#[pymethods]
impl CorruptRange {
    fn __repr__(&self) -> String {
        format!("{self:?}")
    }
}

fn log_end((leader_epoch, offset): (i32, i64)) -> LogEnd {
    LogEnd { leader_epoch, offset }
}

fn batches_into_py<'py>(py: Python<'py>, read: &BatchesRead) -> (Bound<'py, PyBytes>, Vec<BatchTuple>) {
    let batches = read
        .batches
        .iter()
        .map(|batch| (batch.base_offset, batch.last_offset, batch.position, batch.is_aborted));
    (PyBytes::new(py, &read.bytes), batches.collect())
}

fn isolation_of(committed_only: bool) -> Isolation {
    if committed_only {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    }
}

#[pymethods]
impl PartitionOffsets {
    fn __repr__(&self) -> String {
        format!("{self:?}")
    }
}

/// An append whose result the caller tracks.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct PendingAppend {
    core: Arc<CorePartition>,
    appended: Appended,
}

#[pymethods]
impl PendingAppend {
    #[getter]
    fn offset(&self) -> i64 {
        self.appended.last_offset
    }

    fn is_committed(&self, py: Python<'_>) -> PyResult<bool> {
        match self.core.append_state(&self.appended) {
            AppendState::Committed => Ok(true),
            AppendState::Pending | AppendState::Written => Ok(false),
            AppendState::Failed => Err(kafka_error(py, KAFKA_STORAGE_ERROR, "the write to the log failed")),
            AppendState::Deposed => Err(kafka_error(
                py,
                NOT_LEADER_OR_FOLLOWER,
                "this broker is no longer the leader of the partition",
            )),
        }
    }
}

impl Partition {
    pub fn new(plane: Arc<Plane>, core: Arc<CorePartition>, log_dir: usize) -> Self {
        Self {
            plane,
            core,
            log_dir,
            rules: Mutex::default(),
        }
    }

    /// Returns the topic's rules. They are cached, because the thread that has just woken the caller usually still holds
    /// the I/O thread's lock.
    fn rules(&self, py: Python<'_>) -> ProduceRules {
        let config = self.core.config();
        if let Some((_, rules)) = lock(&self.rules)
            .as_ref()
            .filter(|(known, _)| Arc::ptr_eq(known, &config))
        {
            return rules.clone();
        }
        let rules = locked(py, &self.plane, |all| {
            let entry = all.core.entry(self.core.id());
            entry.map(|entry| entry.attached.rules().clone()).unwrap_or_default()
        });
        *lock(&self.rules) = Some((config, rules.clone()));
        rules
    }

    /// Validates a batch that this broker created against the topic's rules.
    fn validated(&self, py: Python<'_>, batch: &[u8], wall_ms: i64) -> PyResult<ValidatedBatch> {
        let rules = self.rules(py);
        let context = rules.context(Origin::Coordinator, i16::MAX, wall_ms);
        validate_produce(BytesMut::from(batch), &context)
            .map_err(|rejection| kafka_error(py, rejection.code, &rejection.message))
    }
}

#[pymethods]
impl Partition {
    #[getter]
    fn topic(&self) -> &str {
        &self.core.topic_partition().topic
    }

    #[getter]
    fn partition(&self) -> i32 {
        self.core.topic_partition().partition
    }

    #[getter]
    fn topic_id(&self) -> [u8; 16] {
        self.core.topic_id().0
    }

    #[getter]
    fn log_dir(&self) -> usize {
        self.log_dir
    }

    #[getter]
    fn is_remote(&self) -> bool {
        self.core.is_remote()
    }

    #[getter]
    fn is_held(&self) -> bool {
        self.core.is_held()
    }

    fn __repr__(&self) -> String {
        format!("<Partition {}>", self.core.topic_partition())
    }

    #[pyo3(signature = (batch, *, wall_ms, expected=None, guard=None))]
    fn append_batch(
        &self,
        py: Python<'_>,
        batch: &[u8],
        wall_ms: i64,
        expected: Option<(i32, i64)>,
        guard: Option<u64>,
    ) -> PyResult<(i64, i64)> {
        let validated = self.validated(py, batch, wall_ms)?;
        let expected = expected.map(log_end);
        let appended = match guard {
            None => self.core.append_as_leader(validated, expected, wall_ms),
            Some(guard) => {
                let verified = match guard {
                    0 => Verified::Open,
                    guard => Verified::By(Guard::from_number(guard)),
                };
                self.core
                    .append(validated, expected, Checks::Coordinator(verified), wall_ms)
            }
        };
        let appended = appended.map_err(|error| into_py(py, &error))?;
        Ok((appended.base_offset, appended.last_offset))
    }

    fn append_records(&self, py: Python<'_>, batch: &[u8], wall_ms: i64) -> PyResult<PendingAppend> {
        let validated = self.validated(py, batch, wall_ms)?;
        let appended = self.core.append_as_leader(validated, None, wall_ms);
        Ok(PendingAppend {
            core: Arc::clone(&self.core),
            appended: appended.map_err(|error| into_py(py, &error))?,
        })
    }

    #[pyo3(signature = (records, *, expected, end_offset, log_start_offset, wall_ms))]
    fn append_mirrored(
        &self,
        py: Python<'_>,
        records: &[u8],
        expected: (i32, i64),
        end_offset: i64,
        log_start_offset: i64,
        wall_ms: i64,
    ) -> PyResult<PendingAppend> {
        let append = MirrorAppend {
            expected: log_end(expected),
            end_offset,
            log_start_offset,
        };
        let appended = py.detach(|| self.core.append_mirrored(BytesMut::from(records), append, wall_ms));
        Ok(PendingAppend {
            core: Arc::clone(&self.core),
            appended: appended.map_err(|error| into_py(py, &error))?,
        })
    }

    #[pyo3(signature = (*, producer_id, producer_epoch, commit, coordinator_epoch, transaction_version, wall_ms, expected=None))]
    #[allow(clippy::too_many_arguments)] // keyword arguments in Python
    fn append_marker(
        &self,
        py: Python<'_>,
        producer_id: i64,
        producer_epoch: i16,
        commit: bool,
        coordinator_epoch: i32,
        transaction_version: i16,
        wall_ms: i64,
        expected: Option<(i32, i64)>,
    ) -> PyResult<PendingAppend> {
        let marker = TransactionMarker {
            producer_id,
            producer_epoch,
            marker_type: if commit { MarkerType::Commit } else { MarkerType::Abort },
            coordinator_epoch,
        };
        let appended = self
            .core
            .append_marker(&marker, transaction_version, expected.map(log_end), wall_ms);
        let appended = appended.map_err(|error| into_py(py, &error))?;
        Ok(PendingAppend {
            core: Arc::clone(&self.core),
            appended,
        })
    }

    #[pyo3(signature = (producer_id, producer_epoch, *, supports_epoch_bump, now_ms))]
    fn begin_verification(
        &self,
        py: Python<'_>,
        producer_id: i64,
        producer_epoch: i16,
        supports_epoch_bump: bool,
        now_ms: i64,
    ) -> PyResult<u64> {
        let guard = self
            .core
            .begin_verification(producer_id, producer_epoch, -1, supports_epoch_bump, now_ms);
        let guard = guard.map_err(|error| into_py(py, &error))?;
        Ok(guard.map_or(0, Guard::number))
    }

    fn producers(&self, py: Python<'_>) -> PyResult<Vec<ProducerTuple>> {
        let producers = self.core.active_producers().map_err(|error| into_py(py, &error))?;
        let producers = producers.into_iter().map(|producer| {
            (
                producer.producer_id,
                producer.producer_epoch,
                producer.last_sequence,
                producer.last_timestamp,
                producer.coordinator_epoch,
                producer.current_txn_start_offset,
            )
        });
        Ok(producers.collect())
    }

    #[pyo3(signature = (offset, *, max_bytes, latest_only=false))]
    fn read_records<'py>(
        &self,
        py: Python<'py>,
        offset: i64,
        max_bytes: usize,
        latest_only: bool,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let read = py.detach(|| {
            if latest_only {
                return self.core.read_latest(offset, max_bytes);
            }
            self.core.check_is_leader()?;
            let read = self
                .core
                .read(offset, max_bytes, Isolation::ReadUncommitted, true, -1, -1)?;
            read.to_bytes()
                .map_err(ottla_log::error::Error::storage("reading records"))
        });
        let bytes = read.map_err(|error: ottla_log::error::Error| into_py(py, &error))?;
        Ok(PyBytes::new(py, &bytes))
    }

    fn read_replica<'py>(&self, py: Python<'py>, offset: i64) -> PyResult<Bound<'py, PyBytes>> {
        let read = self
            .core
            .read(offset, usize::MAX >> 1, Isolation::ReadUncommitted, true, -1, -1);
        Ok(PyBytes::new(
            py,
            &read.map_err(|error| into_py(py, &error))?.to_bytes()?,
        ))
    }

    #[pyo3(signature = (offset, *, max_bytes, committed_only=false))]
    fn read_batches<'py>(
        &self,
        py: Python<'py>,
        offset: i64,
        max_bytes: usize,
        committed_only: bool,
    ) -> PyResult<(Bound<'py, PyBytes>, Vec<BatchTuple>)> {
        let isolation = isolation_of(committed_only);
        let read = py.detach(|| self.core.read_batches(offset, max_bytes, isolation));
        let read = read.map_err(|error| into_py(py, &error))?;
        Ok(batches_into_py(py, &read))
    }

    #[pyo3(signature = (offset, *, max_bytes, committed_only=false))]
    fn read_cached_batches<'py>(
        &self,
        py: Python<'py>,
        offset: i64,
        max_bytes: usize,
        committed_only: bool,
    ) -> PyResult<Option<(Bound<'py, PyBytes>, Vec<BatchTuple>)>> {
        let read = self
            .core
            .read_cached_batches(offset, max_bytes, isolation_of(committed_only));
        let read = read.map_err(|error| into_py(py, &error))?;
        Ok(read.map(|read| batches_into_py(py, &read)))
    }

    #[pyo3(signature = (offset, *, committed_only=false))]
    fn bytes_available(&self, offset: i64, committed_only: bool) -> u64 {
        self.core.bytes_available(offset, isolation_of(committed_only))
    }

    fn set_unfinished_offset(&self, offset: i64) {
        self.core.set_unfinished_offset(offset);
    }

    fn retention_limit(&self) -> i64 {
        self.core.retention_limit()
    }

    fn grant_bytes(&self, size_bytes: i64) {
        self.core.grant_bytes(size_bytes);
    }

    fn last_timestamp(&self) -> i64 {
        self.core.last_timestamp()
    }

    fn size_from(&self, py: Python<'_>, offset: i64) -> PyResult<(i64, u64)> {
        let measured = py.detach(|| self.core.size_from(offset));
        measured.map_err(|error| into_py(py, &error))
    }

    fn corrupt_ranges(&self) -> Vec<CorruptRange> {
        let ranges = self.core.corrupt_ranges().into_iter();
        let convert = |range: ottla_log::manifest::CorruptRange| CorruptRange {
            first_offset: range.first_offset,
            end_offset: range.end_offset,
            reason: range.reason,
        };
        ranges.map(convert).collect()
    }

    fn verify(&self, py: Python<'_>, offset: i64) -> PyResult<bool> {
        py.detach(|| self.core.verify(offset))
            .map_err(|error| into_py(py, &error))
    }

    #[pyo3(signature = (first_offset, end_offset, batches, *, wall_ms))]
    fn fill(&self, py: Python<'_>, first_offset: i64, end_offset: i64, batches: &[u8], wall_ms: i64) -> PyResult<bool> {
        let filled = py.detach(|| self.core.fill(first_offset..end_offset, batches, wall_ms));
        filled.map_err(|error| into_py(py, &error))
    }

    #[pyo3(signature = (first_offset, end_offset, *, wall_ms))]
    fn accept_loss(&self, py: Python<'_>, first_offset: i64, end_offset: i64, wall_ms: i64) -> PyResult<bool> {
        let accepted = py.detach(|| self.core.accept_loss(first_offset..end_offset, wall_ms));
        accepted.map_err(|error| into_py(py, &error))
    }

    fn lost_range(&self) -> Option<(i64, i64)> {
        self.core.lost_range().map(|range| (range.start, range.end))
    }

    fn take_lost_tail(&self) -> Option<(i64, bool)> {
        self.core.take_lost_tail().map(|cut| (cut.offset, cut.is_reloaded))
    }

    fn offsets(&self) -> PartitionOffsets {
        let CoreOffsets {
            log_start_offset,
            high_watermark,
            last_stable_offset,
            log_end_offset,
            written_offset,
            leader_epoch,
        } = self.core.offsets();
        PartitionOffsets {
            log_start_offset,
            high_watermark,
            last_stable_offset,
            log_end_offset,
            written_offset,
            leader_epoch,
        }
    }

    #[pyo3(signature = (is_watched=true))]
    fn watch(&self, py: Python<'_>, is_watched: bool) {
        everywhere(py, &self.plane, |all| all.core.watch(self.core.id(), is_watched));
    }

    #[pyo3(
        signature = (timestamp, *, isolation_level=None, current_leader_epoch=-1),
        text_signature = "($self, timestamp, *, isolation_level=None, current_leader_epoch=-1)"
    )]
    fn list_offset(
        &self,
        py: Python<'_>,
        timestamp: i64,
        isolation_level: Option<i8>,
        current_leader_epoch: i32,
    ) -> PyResult<(i64, i64, i32)> {
        let isolation = match isolation_level {
            None => None,
            Some(0) => Some(Isolation::ReadUncommitted),
            Some(1) => Some(Isolation::ReadCommitted),
            Some(other) => return Err(PyValueError::new_err(format!("isolation level {other}"))),
        };
        let listed = py.detach(|| self.core.list_offset(timestamp, isolation, current_leader_epoch));
        let listed = listed.map_err(|error| into_py(py, &error))?;
        Ok((listed.timestamp, listed.offset, listed.leader_epoch))
    }

    #[pyo3(
        signature = (leader_epoch, *, current_leader_epoch=-1),
        text_signature = "($self, leader_epoch, *, current_leader_epoch=-1)"
    )]
    fn end_offset_for_epoch(
        &self,
        py: Python<'_>,
        leader_epoch: i32,
        current_leader_epoch: i32,
    ) -> PyResult<(i32, i64)> {
        let EpochEndOffset {
            leader_epoch,
            end_offset,
        } = self
            .core
            .end_offset_for_epoch(leader_epoch, current_leader_epoch)
            .map_err(|error| into_py(py, &error))?;
        Ok((leader_epoch, end_offset))
    }

    fn log_tail(&self, py: Python<'_>, count: usize) -> PyResult<(i64, Vec<(i32, i64)>)> {
        let (end_offset, epochs) = self.core.log_tail(count).map_err(|error| into_py(py, &error))?;
        let epochs = epochs.iter().map(|entry| (entry.epoch, entry.start_offset));
        Ok((end_offset, epochs.collect()))
    }

    fn delete_records(&self, py: Python<'_>, offset: i64) -> PyResult<i64> {
        self.core.delete_records(offset).map_err(|error| into_py(py, &error))
    }

    fn low_watermark(&self) -> i64 {
        self.core.low_watermark()
    }

    fn size_bytes(&self) -> u64 {
        self.core.size_bytes()
    }

    fn flush(&self, py: Python<'_>) -> PyResult<i64> {
        py.detach(|| self.core.flush()).map_err(|error| into_py(py, &error))
    }

    #[pyo3(signature = (wall_ms, *, must_be_whole))]
    fn reopen(&self, py: Python<'_>, wall_ms: i64, must_be_whole: bool) -> PyResult<()> {
        py.detach(|| self.core.reopen(must_be_whole, wall_ms))
            .map_err(|error| into_py(py, &error))
    }
}
