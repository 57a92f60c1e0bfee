//! The classes through which Python moves a partition's records to and from an object store.

use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::error::Error;
use ottla_log::fs::LogFile;
use ottla_log::producer_state::ProducerState;
use ottla_log::remote::{Chunk, Compaction, FileRange, ObjectSummary, Upload};
use ottla_log::txn_index::AbortedTxnRow;
use ottla_plane::partition::{
    CachedChunk, InBucket, ListedOffset, Partition as CorePartition, Staged, Want, find_time_in,
};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::buffers::{fill, share};
use crate::errors::into_py;
use crate::partition::Partition;

type AbortedTuple = (i64, i64, i64, i64);
type ListedTuple = (i64, i64, i32);
type BucketTuple = (i64, i64, i64);
type ObjectTuple = (Vec<(i64, usize, i64, u32)>, Vec<AbortedTuple>, Vec<(i32, i64)>);
type WantsTuple = (Vec<(i64, String)>, Vec<i64>, Vec<i64>);

fn aborted_rows(rows: Vec<AbortedTuple>) -> Vec<AbortedTxnRow> {
    let row = |(producer_id, first_offset, last_offset, last_stable_offset)| AbortedTxnRow {
        producer_id,
        first_offset,
        last_offset,
        last_stable_offset,
    };
    rows.into_iter().map(row).collect()
}

fn in_bucket((start_offset, end_offset, clean_offset): BucketTuple) -> InBucket {
    InBucket {
        start_offset,
        end_offset,
        clean_offset,
    }
}

fn decode_producers(content: &[u8]) -> PyResult<ProducerState> {
    ProducerState::decode_portable(content).map_err(|error| PyValueError::new_err(error.to_string()))
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct RemoteChunk(Arc<Chunk>);

#[pymethods]
impl RemoteChunk {
    #[new]
    fn new(py: Python<'_>, content: &Bound<'_, PyAny>, crc: u32) -> PyResult<Self> {
        let bytes = share(content)?;
        let chunk = py.detach(|| Chunk::parse(bytes, crc)).map_err(PyValueError::new_err)?;
        Ok(Self(Arc::new(chunk)))
    }

    fn find_time(&self, py: Python<'_>, timestamp: i64, from_offset: i64) -> PyResult<Option<ListedTuple>> {
        let found = py.detach(|| find_time_in(&self.0, timestamp, from_offset))?;
        Ok(found.map(|found| (found.timestamp, found.offset, found.leader_epoch)))
    }

    fn batches<'py>(&self, py: Python<'py>, from_offset: i64) -> Bound<'py, PyBytes> {
        let located = self.0.locate(from_offset..i64::MAX, usize::MAX, false);
        PyBytes::new(py, located.map_or(&[], |(range, _)| &self.0.bytes()[range]))
    }
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct RemoteUpload {
    upload: Mutex<Upload>,
    partition: Option<Arc<CorePartition>>,
}

impl RemoteUpload {
    fn new(upload: Upload, partition: Option<Arc<CorePartition>>) -> Self {
        let upload = Mutex::new(upload);
        Self { upload, partition }
    }

    /// Like `Upload::read`, but a corrupt batch makes the log verify itself, so that it is repaired before a retry.
    fn read(&self, buffer: &mut [u8]) -> std::io::Result<Option<ObjectSummary>> {
        let mut upload = lock(&self.upload);
        let read = upload.read(buffer);
        if let (Err(_), Some(partition)) = (&read, &self.partition) {
            let _ = partition.verify(upload.next_offset()); // the upload's own error is the one to report
        }
        read
    }
}

#[pymethods]
impl RemoteUpload {
    #[staticmethod]
    #[allow(clippy::needless_pass_by_value)] // PyO3 extracts owned arguments
    fn of_chunks(chunks: Vec<PyRef<'_, RemoteChunk>>, from_offset: i64, producers: &[u8]) -> PyResult<Self> {
        let offsets = from_offset..i64::MAX;
        let range_of = |chunk: &PyRef<'_, RemoteChunk>| -> Option<FileRange> {
            let (range, _) = chunk.0.locate(offsets.clone(), usize::MAX, false)?;
            let file: Arc<dyn LogFile> = Arc::<Chunk>::clone(&chunk.0);
            Some((file, range.start as u64..range.end as u64))
        };
        let ranges = chunks.iter().filter_map(range_of).collect();
        let upload = Upload::new(ranges, offsets, decode_producers(producers)?);
        Ok(Self::new(upload, None))
    }

    fn left_bytes(&self) -> u64 {
        lock(&self.upload).left_bytes()
    }

    fn read_into(&self, buffer: &Bound<'_, PyAny>) -> PyResult<Option<ObjectTuple>> {
        let Some(summary) = fill(buffer, |buffer| self.read(buffer))?? else {
            return Ok(None);
        };
        let chunks = summary.chunks.iter();
        let chunks = chunks.map(|chunk| (chunk.end_offset, chunk.end_position, chunk.max_timestamp, chunk.crc));
        let aborted = summary.aborted.iter();
        let aborted = aborted.map(|row| {
            (
                row.producer_id,
                row.first_offset,
                row.last_offset,
                row.last_stable_offset,
            )
        });
        Ok(Some((chunks.collect(), aborted.collect(), summary.epochs)))
    }

    fn producers<'py>(&self, py: Python<'py>) -> (Bound<'py, PyBytes>, Option<i64>) {
        let (content, open_from) = py.detach(|| {
            let producers = &lock(&self.upload).producers;
            let content = match &self.partition {
                Some(partition) => partition.encode_producers(producers),
                None => producers.encode_portable(|_| true),
            };
            (content, producers.first_unstable_offset())
        });
        (PyBytes::new(py, &content), open_from)
    }
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct RemoteCompaction(Mutex<Compaction>);

#[pymethods]
impl RemoteCompaction {
    #[allow(clippy::needless_pass_by_value)] // PyO3 extracts owned arguments
    fn add(&self, py: Python<'_>, base_offset: i64, chunks: Vec<PyRef<'_, RemoteChunk>>) -> PyResult<()> {
        let chunks: Vec<_> = chunks.iter().map(|chunk| Arc::clone(&chunk.0)).collect();
        py.detach(|| lock(&self.0).add(base_offset, &chunks))
            .map_err(|error| into_py(py, &error))
    }

    fn begin(
        &self,
        dirty: (i64, i64),
        aborted: Vec<AbortedTuple>,
        producers: &[u8],
        map_bytes: usize,
        wall_ms: i64,
    ) -> PyResult<()> {
        let producers = decode_producers(producers)?;
        lock(&self.0).begin(dirty.0..dirty.1, aborted_rows(aborted), &producers, map_bytes, wall_ms);
        Ok(())
    }

    fn step(&self, py: Python<'_>, budget_bytes: u64) -> PyResult<Option<(i64, usize, RemoteUpload)>> {
        let done = py.detach(|| lock(&self.0).step(budget_bytes));
        let done = done.map_err(|error| into_py(py, &error))?;
        Ok(done.map(|(clean_offset, count, upload)| (clean_offset, count, RemoteUpload::new(upload, None))))
    }

    fn discard(&self, py: Python<'_>) {
        py.detach(|| lock(&self.0).discard());
    }
}

#[pyclass(frozen, get_all, module = "ottla._native")]
#[derive(Debug)]
pub struct RemoteStatus {
    log_start_offset: i64,
    local_start_offset: i64,
    closed_offset: i64,
    expired_offset: i64,
    high_watermark: i64,
    acknowledged_offset: i64,
    pending_bytes: u64,
    unstaged_bytes: u64,
    is_urgent: bool,
    is_held: bool,
    must_restart: bool,
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct RemoteLog(Arc<CorePartition>);

#[pymethods]
#[allow(clippy::needless_pass_by_value)] // PyO3 extracts owned arguments
impl RemoteLog {
    #[new]
    fn new(partition: &Partition) -> Self {
        Self(Arc::clone(&partition.core))
    }

    fn is_of(&self, partition: &Partition) -> bool {
        Arc::ptr_eq(&self.0, &partition.core)
    }

    fn status(&self, py: Python<'_>) -> PyResult<RemoteStatus> {
        let status = self.0.remote_status().ok_or_else(|| {
            let topic_partition = self.0.topic_partition().clone();
            into_py(py, &Error::NotLeader { topic_partition })
        })?;
        Ok(RemoteStatus {
            log_start_offset: status.log_start_offset,
            local_start_offset: status.local_start_offset,
            closed_offset: status.closed_offset,
            expired_offset: status.expired_offset,
            high_watermark: status.high_watermark,
            acknowledged_offset: status.acknowledged_offset,
            pending_bytes: status.pending_bytes,
            unstaged_bytes: status.unstaged_bytes,
            is_urgent: status.is_urgent,
            is_held: status.is_held,
            must_restart: status.must_restart,
        })
    }

    fn set_in_bucket(&self, offsets: BucketTuple, epochs: Vec<(i32, i64)>) {
        self.0.set_in_bucket(in_bucket(offsets), &epochs);
    }

    fn continues(&self, end_offset: i64, last_epoch: i32) -> Option<bool> {
        self.0.continues(end_offset, last_epoch)
    }

    fn has_batch_in(&self, py: Python<'_>, from_offset: i64, end_offset: i64) -> PyResult<bool> {
        py.detach(|| self.0.has_batch_in(from_offset..end_offset))
            .map_err(|error| into_py(py, &error))
    }

    fn hold(&self) -> (u64, Option<i64>) {
        self.0.hold()
    }

    fn resume(&self, py: Python<'_>, term: u64, leader_epoch: i32) -> PyResult<()> {
        self.0.resume(term, leader_epoch).map_err(|error| into_py(py, &error))
    }

    fn restart(
        &self,
        py: Python<'_>,
        offsets: BucketTuple,
        producers: &[u8],
        epochs: Vec<(i32, i64)>,
        leader_epoch: i32,
        wall_ms: i64,
    ) -> PyResult<u64> {
        let (bucket, producers) = (in_bucket(offsets), decode_producers(producers)?);
        py.detach(|| {
            self.0
                .restart_from_bucket(bucket, producers, &epochs, leader_epoch, wall_ms)
        })
        .map_err(|error| into_py(py, &error))
    }

    fn delete_local_segments(&self, py: Python<'_>, wall_ms: i64) -> PyResult<usize> {
        py.detach(|| self.0.delete_old_segments(wall_ms))
            .map_err(|error| into_py(py, &error))
    }

    fn upload(&self, py: Python<'_>, from_offset: i64, end_offset: i64, producers: &[u8]) -> PyResult<RemoteUpload> {
        let producers = decode_producers(producers)?;
        let upload = py.detach(|| self.0.upload(from_offset..end_offset, producers));
        let upload = upload.map_err(|error| into_py(py, &error))?;
        Ok(RemoteUpload::new(upload, Some(Arc::clone(&self.0))))
    }

    fn recall(
        &self,
        py: Python<'_>,
        offsets: (i64, i64),
        base_offset: i64,
        chunks: Vec<PyRef<'_, RemoteChunk>>,
        aborted: Vec<AbortedTuple>,
    ) -> PyResult<bool> {
        let chunks: Vec<_> = chunks.iter().map(|chunk| Arc::clone(&chunk.0)).collect();
        let aborted = aborted_rows(aborted);
        py.detach(|| self.0.recall(offsets.0..offsets.1, base_offset, &chunks, &aborted))
            .map_err(|error| into_py(py, &error))
    }

    fn reject_appends(&self) {
        self.0.reject_appends();
    }

    fn compaction(&self, token: u128) -> RemoteCompaction {
        RemoteCompaction(Mutex::new(self.0.compaction(token)))
    }

    fn stage(&self, py: Python<'_>, term: u64, buffer: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let staged = fill(buffer, |buffer| {
            let staged = self.0.stage(term, buffer)?;
            let size_bytes = if let Staged::Batches(_, size_bytes) = staged {
                size_bytes
            } else {
                0
            };
            Ok((staged, crc32c::crc32c(&buffer[..size_bytes])))
        })?;
        match staged.map_err(|error: Error| into_py(py, &error))? {
            (Staged::Nothing, _) => Ok(py.None()),
            (Staged::TooLarge(size_bytes), _) => size_bytes.into_py_any(py),
            (Staged::Batches(offsets, size_bytes), crc) => {
                (offsets.start, offsets.end, size_bytes, crc).into_py_any(py)
            }
        }
    }

    fn confirm_stored(&self, term: u64, offset: i64) {
        self.0.confirm_stored(term, offset);
    }

    fn confirm_backed_up(&self, leader_epoch: i32, offset: i64) {
        self.0.confirm_backed_up(leader_epoch, offset);
    }

    fn take_wants(&self) -> WantsTuple {
        let (mut offsets, mut ahead, mut times) = WantsTuple::default();
        for want in self.0.take_wants() {
            match want {
                Want::Offset(offset, client_id) => offsets.push((offset, client_id)),
                Want::Ahead(offset) => ahead.push(offset),
                Want::Time(timestamp) => times.push(timestamp),
            }
        }
        (offsets, ahead, times)
    }

    fn cache(
        &self,
        offsets: (i64, i64),
        chunk: &RemoteChunk,
        aborted: Vec<AbortedTuple>,
        undecided_at: Option<i64>,
        reads_ahead: bool,
    ) {
        let cached = CachedChunk {
            offsets: offsets.0..offsets.1,
            chunk: Arc::clone(&chunk.0),
            aborted: aborted_rows(aborted),
            undecided_at,
        };
        self.0.cache_chunk(cached, reads_ahead);
    }

    fn evict(&self, end_offset: i64) {
        self.0.evict_chunk(end_offset);
    }

    fn wake_readers(&self, py: Python<'_>, offsets: (i64, i64), has_failed: bool) {
        py.detach(|| self.0.wake_readers(offsets.0..offsets.1, has_failed));
    }

    fn resolve_timestamp(&self, timestamp: i64, found: Option<ListedTuple>) {
        let found = found.map(|(timestamp, offset, leader_epoch)| ListedOffset {
            timestamp,
            offset,
            leader_epoch,
        });
        self.0.resolve_timestamp(timestamp, found);
    }
}
