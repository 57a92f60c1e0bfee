//! Reads below the local start. They are served from cached chunks; a miss becomes a `Want` for the control plane.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use ottla_log::error::{Error, Result};
use ottla_log::log_dir::Outcome;
use ottla_log::remote::Chunk;
use ottla_log::txn_index::AbortedTxnRow;
use ottla_log::walk::{Reach, Walk};
use ottla_record::types::Isolation;

use crate::partition::changes::lock;
use crate::partition::lookup::first_at_or_after;
use crate::partition::read::AbortedPlan;
use crate::partition::{
    AbortedTxn, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP, FileSlice, LATEST_TIERED_TIMESTAMP,
    ListedOffset, MAX_TIMESTAMP, Partition, ReadResult, State,
};

/// Maximum number of pending wants, and of remembered searches by time, per partition. A reader whose want is dropped
/// retries.
const WANTS_MAX: usize = 256;

/// A read that waits for a download. Its argument is whether the download has failed.
pub type Waiter = Box<dyn FnOnce(bool) + Send>;

/// Something that a reader needs from the bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Want {
    /// The chunk that has this offset, for the client with this id.
    Offset(i64, String),
    /// The chunks from this offset on, because a reader has begun the one before them.
    Ahead(i64),
    /// The result of `find_time_in` for this timestamp, over all objects.
    Time(i64),
}

/// A chunk in the cache.
#[derive(Debug)]
pub struct CachedChunk {
    /// The offsets that it covers, including any gaps that compaction has left.
    pub offsets: Range<i64>,
    /// Its batches.
    pub chunk: Arc<Chunk>,
    /// The aborted transactions that overlap it and have ended in the bucket.
    pub aborted: Vec<AbortedTxnRow>,
    /// If a transaction in it was still open at the end of the bucket's records, that end offset. Its marker is then
    /// looked up in the local log, and the chunk is useless once the local start has passed this offset.
    pub undecided_at: Option<i64>,
}

#[derive(Default)]
pub(super) struct Reads {
    /// By end offset. The flag is whether the next read of the chunk requests the chunks after it.
    chunks: BTreeMap<i64, (Arc<CachedChunk>, bool)>,
    wants: Vec<Want>,
    waiters: Vec<(i64, Waiter)>,
    times: BTreeMap<i64, Option<ListedOffset>>,
}

impl fmt::Debug for Reads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reads")
            .field("wants", &self.wants)
            .finish_non_exhaustive()
    }
}

impl Reads {
    pub(super) fn clear_times(&mut self) {
        self.times.clear();
    }

    pub(super) fn take_waiters(&mut self, offsets: Range<i64>) -> Vec<Waiter> {
        let taken = self.waiters.extract_if(.., |(offset, _)| offsets.contains(offset));
        taken.map(|(_, waiter)| waiter).collect()
    }
}

impl State {
    /// Passes a want to the control plane, and returns whether there was capacity for it.
    fn want(&mut self, want: Want) -> bool {
        let Some(remote) = &mut self.remote else { return false };
        let wants = &mut remote.reads.wants;
        if wants.len() < WANTS_MAX && !wants.contains(&want) {
            wants.push(want);
            self.log.post(Outcome::Remote);
            return true;
        }
        wants.contains(&want)
    }

    fn cached(&mut self, offset: i64) -> Option<Arc<CachedChunk>> {
        let local_start_offset = self.log.log_start_offset;
        let (_, (cached, reads_ahead)) = self.remote.as_mut()?.reads.chunks.range_mut(offset + 1..).next()?;
        if !cached.offsets.contains(&offset) || cached.undecided_at.is_some_and(|end| end < local_start_offset) {
            return None;
        }
        let cached = Arc::clone(cached);
        if std::mem::take(reads_ahead) && cached.offsets.end < local_start_offset {
            self.want(Want::Ahead(cached.offsets.end));
        }
        Some(cached)
    }
}

impl Partition {
    fn not_cached(&self) -> Error {
        Error::NotCached {
            topic_partition: self.topic_partition.clone(),
        }
    }

    /// Completes `head` with the records from `from`, or returns the offset at which to continue after a gap.
    pub(in crate::partition) fn read_remote(
        &self,
        reach: Reach,
        mut head: ReadResult,
        from: i64,
        (max_bytes, isolation, min_one): (usize, Isolation, bool),
    ) -> Result<ControlFlow<ReadResult, i64>> {
        head.from_older_segment = true;
        if max_bytes == 0 && !min_one {
            return Ok(ControlFlow::Break(head));
        }
        let is_committed_only = isolation == Isolation::ReadCommitted;
        let limit = if is_committed_only {
            head.last_stable_offset
        } else {
            head.high_watermark
        };
        let mut state = lock(&self.state);
        let Some(cached) = state.cached(from) else {
            if reach == Reach::Memory {
                return Err(Error::storage("reading records")(io::ErrorKind::WouldBlock.into()));
            }
            state.want(Want::Offset(from, String::new()));
            return Err(self.not_cached());
        };
        let Some((range, end_offset)) = cached.chunk.locate(from..limit, max_bytes, min_one) else {
            return Ok(ControlFlow::Continue(cached.offsets.end));
        };
        let is_undecided = is_committed_only && cached.undecided_at.is_some();
        let local = is_undecided.then(|| AbortedPlan::from(&state.log, 0, from, limit));
        drop(state);
        if is_committed_only {
            let local = local.map(|plan| plan.collect(reach, &self.dir.files, from, end_offset));
            let local = local.transpose().map_err(Error::storage("reading records"))?;
            let mut aborted = local.unwrap_or_default();
            let overlapping = cached.aborted.iter();
            let overlapping = overlapping.filter(|row| row.last_offset >= from && row.first_offset < end_offset);
            aborted.extend(overlapping.map(|row| AbortedTxn {
                producer_id: row.producer_id,
                first_offset: row.first_offset,
            }));
            aborted.sort_unstable_by_key(|txn| (txn.first_offset, txn.producer_id));
            aborted.dedup();
            head.aborted = Some(aborted);
            // A segment that was deleted in the meantime may have taken its transaction index with it.
            if is_undecided && lock(&self.state).cached(from).is_none() {
                return Ok(ControlFlow::Continue(from));
            }
        }
        if !range.is_empty() {
            head.offset_count = end_offset.abs_diff(from);
            head.slices.push(FileSlice {
                file: Arc::<Chunk>::clone(&cached.chunk),
                position: range.start as u64,
                len: range.len(),
                readers: Arc::clone(self.dir.readers()),
            });
        }
        Ok(ControlFlow::Break(head))
    }

    /// Runs `read` once the record at `offset` can be read: on a reader thread, or after its download. A slow store
    /// therefore occupies no reader thread. Non-blocking.
    pub fn read_later(&self, offset: i64, client_id: &str, read: Waiter) {
        let mut state = lock(&self.state);
        let is_missing = offset < state.log.log_start_offset && state.cached(offset).is_none();
        if is_missing
            && state.want(Want::Offset(offset, client_id.to_owned()))
            && let Some(remote) = &mut state.remote
        {
            remote.reads.waiters.push((offset, read));
        } else {
            self.dir.readers().submit(Box::new(move || read(false)));
        }
    }

    /// Returns the wants since the last call. Each `Want::Offset` must be followed by `wake_readers`. Non-blocking.
    pub fn take_wants(&self) -> Vec<Want> {
        let mut state = lock(&self.state);
        let remote = state.remote.as_mut();
        remote.map_or_else(Vec::new, |remote| std::mem::take(&mut remote.reads.wants))
    }

    /// Adds a chunk to the cache. With `reads_ahead`, its first read causes a `Want::Ahead`. The caller bounds the
    /// cache by calling `evict_chunk`. Non-blocking.
    pub fn cache_chunk(&self, chunk: CachedChunk, reads_ahead: bool) {
        if let Some(remote) = &mut lock(&self.state).remote {
            remote
                .reads
                .chunks
                .insert(chunk.offsets.end, (Arc::new(chunk), reads_ahead));
        }
    }

    /// Removes the chunk that ends at `end_offset` from the cache. Non-blocking.
    pub fn evict_chunk(&self, end_offset: i64) {
        let mut state = lock(&self.state);
        let evicted = state
            .remote
            .as_mut()
            .map(|remote| remote.reads.chunks.remove(&end_offset));
        drop(state); // freeing megabytes can take a millisecond, for which producers must not wait
        drop(evicted);
    }

    /// Runs the reads that wait for `offsets`. Blocking.
    pub fn wake_readers(&self, offsets: Range<i64>, has_failed: bool) {
        let waiters = {
            let mut state = lock(&self.state);
            state.remote.as_mut().map(|remote| remote.reads.take_waiters(offsets))
        };
        for waiter in waiters.unwrap_or_default() {
            waiter(has_failed);
        }
    }

    /// Records the result for a `Want::Time`. Non-blocking.
    pub fn resolve_timestamp(&self, timestamp: i64, found: Option<ListedOffset>) {
        if let Some(remote) = &mut lock(&self.state).remote {
            if remote.reads.times.len() >= WANTS_MAX {
                remote.reads.times.clear();
            }
            remote.reads.times.insert(timestamp, found);
        }
    }

    /// Returns the bucket's part of a `ListOffsets` lookup, or `None` if it has no match.
    ///
    /// # Errors
    /// `NotCached` until the control plane has read the manifest, or has searched the objects.
    pub(in crate::partition) fn list_remote(&self, state: &mut State, timestamp: i64) -> Result<Option<ListedOffset>> {
        let (start_offset, local_start_offset) = (state.log_start_offset(), state.log.log_start_offset);
        let Some(remote) = &state.remote else { return Ok(None) };
        let is_search = timestamp >= 0 || timestamp == MAX_TIMESTAMP;
        let at = |offset: i64| ListedOffset {
            timestamp: -1,
            offset,
            leader_epoch: state.log.epochs.epoch_of(offset).unwrap_or(-1),
        };
        match (timestamp, remote.bucket) {
            (EARLIEST_TIMESTAMP, None) if local_start_offset == 0 => Ok(Some(at(start_offset))),
            (EARLIEST_TIMESTAMP | LATEST_TIERED_TIMESTAMP | EARLIEST_PENDING_UPLOAD_TIMESTAMP, None) => {
                Err(self.not_cached())
            }
            (EARLIEST_TIMESTAMP, _) => Ok(Some(at(start_offset))),
            (LATEST_TIERED_TIMESTAMP, Some(bucket)) => {
                Ok((bucket.end_offset > bucket.start_offset).then(|| at(bucket.end_offset - 1)))
            }
            (EARLIEST_PENDING_UPLOAD_TIMESTAMP, Some(bucket)) => {
                let offset = bucket.end_offset.max(start_offset);
                Ok((offset < state.log.next_offset).then(|| at(offset)))
            }
            _ if !is_search || start_offset >= local_start_offset => Ok(None),
            _ => remote.reads.times.get(&timestamp).copied().ok_or_else(|| {
                state.want(Want::Time(timestamp));
                self.not_cached()
            }),
        }
    }
}

/// Finds the first record of a chunk that is at or after both `timestamp` and `from_offset`. Blocking.
///
/// # Errors
/// `InvalidData` if a batch cannot be decoded.
pub fn find_time_in(chunk: &Chunk, timestamp: i64, from_offset: i64) -> io::Result<Option<ListedOffset>> {
    let mut walk = Walk::new(chunk, 0, chunk.bytes().len() as u64);
    while let Some((position, header)) = walk.next_header()? {
        if header.max_timestamp() >= timestamp
            && header.last_offset() >= from_offset
            && let Some(found) = first_at_or_after(chunk, position, header.size_bytes(), timestamp, from_offset)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
