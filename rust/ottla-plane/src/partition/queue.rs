//! What Python needs from a partition of a job queue or of its delay topic. Python makes all the decisions.

use std::sync::atomic::{AtomicI64, Ordering};

use ottla_log::error::{Error, Result};
use ottla_record::types::Isolation;

use super::changes::lock;
use super::{Partition, State};

/// The limits that Python sets. Both start at 0, so a partition is safe until Python knows more.
#[derive(Debug, Default)]
pub(super) struct QueueLimits {
    /// Retention keeps the records from this offset on.
    unfinished_offset: AtomicI64,
    /// The bytes that producers may send before Python must check the queue's size again.
    granted_bytes: AtomicI64,
}

impl Partition {
    /// Lets retention delete a queue's records below `offset`. Non-blocking.
    pub fn set_unfinished_offset(&self, offset: i64) {
        self.queue.unfinished_offset.store(offset, Ordering::Relaxed);
    }

    /// Returns the offset that retention must not pass. Non-blocking.
    pub fn retention_limit(&self) -> i64 {
        self.retention_limit_of(&lock(&self.state))
    }

    pub(super) fn retention_limit_of(&self, state: &State) -> i64 {
        if !state.log.config.is_queue {
            return i64::MAX;
        }
        let unfinished_offset = self.queue.unfinished_offset.load(Ordering::Relaxed);
        unfinished_offset.max(state.log_start_offset())
    }

    /// Lets producers send this many bytes to a queue's partition without a query to Python. Non-blocking.
    pub fn grant_bytes(&self, size_bytes: i64) {
        self.queue.granted_bytes.store(size_bytes, Ordering::Relaxed);
    }

    pub(crate) fn has_granted_bytes(&self) -> bool {
        self.queue.granted_bytes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn use_granted_bytes(&self, size_bytes: usize) {
        self.queue.granted_bytes.fetch_sub(size_bytes as i64, Ordering::Relaxed);
    }

    /// Returns the timestamp of the batch that was appended last, or -1 if none was since the log was opened.
    /// Non-blocking.
    pub fn last_timestamp(&self) -> i64 {
        lock(&self.state).log.last_timestamp
    }

    /// Measures the local log from the batch that contains `offset`, or from its start if that is later. Returns the
    /// first offset measured and the size in bytes, including uncommitted batches. Blocking.
    ///
    /// # Errors
    /// See `read`.
    pub fn size_from(&self, offset: i64) -> Result<(i64, u64)> {
        self.check_is_leader()?;
        let offset = {
            let state = lock(&self.state);
            let start_offset = state.log.log_start_offset.max(state.log_start_offset());
            offset.min(state.log.next_offset).max(start_offset)
        };
        let read = self.read(offset, 1, Isolation::LogEnd, true, -1, -1)?;
        let Some(slice) = read.slices.first() else {
            return Ok((offset, 0));
        };
        let mut base_offset = [0; 8];
        let found = slice.file.read_exact_at(&mut base_offset, slice.position);
        found.map_err(Error::storage("reading records"))?;
        let base_offset = i64::from_be_bytes(base_offset);
        let log = &lock(&self.state).log;
        let closed = log.closed.iter().skip(log.segment_number(base_offset));
        let size_bytes = closed.map(|closed| closed.size_bytes).sum::<u64>() + u64::from(log.active.size_bytes);
        Ok((base_offset, size_bytes.saturating_sub(slice.position)))
    }
}
