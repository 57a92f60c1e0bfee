//! The in-memory state of a log: segments, the active segment's indexes, the unwritten tail, producers and epochs.
//!
//! This module does no I/O. An append assigns offsets and positions, records its undo information, and queues a job for
//! the directory's writer. Completions advance the written offset. The owner (`Partition`) holds the lock.

mod active;
mod progress;
mod recording;
mod side_files;

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use active::Mark;
pub use active::{ActiveSegment, ClosedSegment, LogPosition, UnsettledIndexes};
use bytes::Bytes;
use ottla_record::batch::{BatchHeader, BatchView};
use ottla_record::control::{MarkerType, TransactionMarker};
use ottla_record::types::{TopicId, TopicPartition};

use crate::completion::{Completion, Outcome};
use crate::config::LogConfig;
use crate::epoch_cache::EpochCache;
use crate::error::{Error, Result};
use crate::fs::LogFile;
use crate::index::{IndexEntry, IndexTail};
use crate::lazy_box::LazyBox;
use crate::offset_index::OffsetEntry;
use crate::producer_state::{BatchInfo, Checks, CompletedTxn, EndTxnMarker, ProducerState, Undo};
use crate::segment::{MaxTimestamp, Segment, time_entry};
use crate::time_index::TimeEntry;
use crate::txn_index::{self, AbortedTxnRow};
use crate::walk::WalkError;
use crate::writer::{Job, LogIo, WakeWriter, Work, WriteQueue};

/// Marker file that is created when a follower replicates a log with offset gaps. It shows that the topic was compacted
/// at some time, whatever its current `cleanup.policy`.
pub const GAPS_FILE: &str = ".has-gaps";
/// Index entries are flushed after this many appended bytes, and on roll and close. This bounds the scan at startup
/// after a process crash.
const INDEX_FLUSH_INTERVAL_BYTES: u32 = 1 << 20;
/// A producer snapshot is taken within a segment after this many appended bytes, so that startup replays only a small
/// part of a large segment.
const SNAPSHOT_INTERVAL_BYTES: u32 = 32 << 20;
/// Number of recent batches whose positions are cached, for readers at the end of the log.
const RECENT_MAX: usize = 64;

/// An append that is not yet visible to readers, with the information needed to roll it back.
#[derive(Debug)]
struct Pending {
    base_offset: i64,
    end: LogPosition,
    mark: Mark,
    producer: Option<Undo>,
    /// The previous active segment, if this append caused a segment roll.
    rolled: Option<Box<ActiveSegment>>,
    /// The previous epoch cache, if this append started an epoch.
    epochs: Option<Box<EpochCache>>,
}

/// The offsets assigned to a batch.
#[derive(Debug)]
pub struct Assigned {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// Starts the write when it is dropped, at the latest.
    pub wake_writer: WakeWriter,
}

/// A batch to append.
pub struct Incoming {
    /// The batch, already stamped with its base offset and leader epoch.
    pub bytes: Bytes,
    /// Offset of the first record. It equals the log end offset, or is higher if the leader's log was compacted.
    pub base_offset: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// The greatest record timestamp, in Unix ms.
    pub max_timestamp: i64,
    /// The leader epoch in the batch header.
    pub leader_epoch: i32,
    /// The producer fields, if the batch has a producer id.
    pub producer: Option<BatchInfo>,
    /// Which producer checks to run.
    pub checks: Checks,
}

/// The initial state of a log when it is opened.
#[derive(Debug)]
pub struct LogParts {
    pub(crate) topic_id: TopicId,
    /// Closed segments, oldest first.
    pub closed: Vec<ClosedSegment>,
    /// The segment that receives appends.
    pub active: ActiveSegment,
    /// The log end offset.
    pub next_offset: i64,
    /// The first readable offset.
    pub log_start_offset: i64,
    pub(crate) producers: LazyBox<ProducerState>,
    pub(crate) epochs: EpochCache,
    pub(crate) last_snapshot: Option<i64>,
}

impl LogParts {
    /// Returns the newest leader epoch in the log.
    pub fn latest_epoch(&self) -> Option<i32> {
        self.epochs.latest_epoch()
    }
}

/// The in-memory state of one partition's log. Appends assign offsets here, and the directory's writer does the I/O.
#[derive(Debug)]
#[allow(clippy::struct_field_names, reason = "log_start_offset is what Kafka calls it")]
pub struct Log {
    pub(crate) topic_partition: TopicPartition,
    topic_id: TopicId,
    pub(crate) dir: Arc<Path>,
    /// The topic's configuration.
    pub config: Arc<LogConfig>,
    /// Closed segments, oldest first.
    pub closed: Vec<ClosedSegment>,
    /// The segment that receives appends.
    pub active: ActiveSegment,
    /// The log end offset, including appends that are not written yet.
    pub next_offset: i64,
    /// The greatest timestamp of the batch that was appended last; -1 if none was since the log was opened.
    pub last_timestamp: i64,
    /// The first readable offset.
    pub log_start_offset: i64,
    /// All records below this offset are written to the files.
    pub written_offset: i64,
    /// All records below this offset survive a power failure.
    pub synced_offset: i64,
    /// The end of the readable records: they are written, and also synced if the topic's flush policy requires it.
    pub visible: LogPosition,
    /// Sequences and open transactions, by producer.
    pub producers: LazyBox<ProducerState>,
    /// The first offset of each leader epoch.
    pub epochs: EpochCache,
    /// A counter that increases whenever queued appends are discarded. Completions that carry an older value are
    /// ignored.
    pub generation: u32,
    /// The state that is shared with the writer.
    pub io: Arc<LogIo>,
    queue: Arc<WriteQueue>,
    pending: LazyBox<VecDeque<Pending>>,
    recent: LazyBox<VecDeque<(i64, u32)>>,
    /// Recent failed generations, each with the offset to which the log was rolled back.
    rollbacks: LazyBox<VecDeque<(u32, i64)>>,
    /// Rolled segments that are not durable yet, with their end offsets. Each is synced once it is fully written.
    to_sync: LazyBox<VecDeque<(Arc<Segment>, i64)>>,
    messages_since_sync: i64,
    /// The end of the last append that must be synced before it is committed.
    sync_required_to: i64,
    last_snapshot: Option<i64>,
    /// An epoch has started that is not in the checkpoint file yet. The file is written with the epoch's first append.
    epochs_changed: bool,
    /// Whether the last index entries of rolled segments must be queued again, because their write jobs may have been
    /// dropped after a failed write.
    requeues_indexes: bool,
    /// The generation in which the creation of `GAPS_FILE` was last queued. It is queued again in a new generation,
    /// because a failed write may have dropped the job.
    gaps_noted_in: Option<u32>,
    /// The cleaner is swapping segments, so no segment may be removed.
    pub is_swapping: bool,
    /// The offsets of the segments that the cleaner is replacing. The manifest lists neither version meanwhile.
    pub replacing: Range<i64>,
    /// The end positions of the appends above the high watermark. While followers or syncs lag, the high watermark may
    /// stop at any of these positions. `None` if it waits for neither, and so equals `visible`.
    pub ends: Option<VecDeque<LogPosition>>,
}

impl Log {
    /// Builds a log from recovered or empty parts.
    pub fn new(
        topic_partition: TopicPartition,
        dir: Arc<Path>,
        config: Arc<LogConfig>,
        parts: LogParts,
        io: Arc<LogIo>,
        queue: Arc<WriteQueue>,
    ) -> Self {
        let visible = LogPosition {
            offset: parts.next_offset,
            segment: parts.active.base_offset(),
            position: u64::from(parts.active.size_bytes),
        };
        Self {
            topic_partition,
            topic_id: parts.topic_id,
            dir,
            config,
            closed: parts.closed,
            active: parts.active,
            next_offset: parts.next_offset,
            last_timestamp: -1,
            log_start_offset: parts.log_start_offset,
            written_offset: parts.next_offset,
            synced_offset: io.cell.synced_offset().min(parts.next_offset),
            visible,
            producers: parts.producers,
            epochs: parts.epochs,
            generation: io.generation.load(Ordering::Relaxed),
            io,
            queue,
            pending: LazyBox::default(),
            recent: LazyBox::default(),
            rollbacks: LazyBox::default(),
            to_sync: LazyBox::default(),
            messages_since_sync: 0,
            sync_required_to: 0,
            last_snapshot: parts.last_snapshot,
            epochs_changed: false,
            requeues_indexes: false,
            gaps_noted_in: None,
            is_swapping: false,
            replacing: 0..0,
            ends: None,
        }
    }

    /// Switches to another log directory, which holds a synced copy of the files. The caller must then call `reload`.
    pub fn relocate(&mut self, dir: Arc<Path>, queue: Arc<WriteQueue>, io: Arc<LogIo>) {
        (self.dir, self.queue, self.io) = (dir, queue, io);
        self.to_sync = LazyBox::default();
    }

    fn submit(&self, work: Work) {
        self.queue.submit(self.job(work));
    }

    fn job(&self, work: Work) -> Job {
        Job {
            log: Arc::clone(&self.io),
            generation: self.generation,
            work,
        }
    }

    /// Reports an event of this log to the owner of the directory's completions.
    pub fn post(&self, outcome: Outcome) {
        let partition = self.io.partition;
        self.queue.post_completion(Completion { partition, outcome });
    }

    /// Appends a batch whose base offset and leader epoch are already set. Nothing changes on error.
    pub fn append(&mut self, batch: Incoming, wall_ms: i64) -> Result<Assigned> {
        let size_bytes = batch.bytes.len() as u32;
        let base_offset = self.next_offset;
        debug_assert!(base_offset <= batch.base_offset && batch.base_offset <= batch.last_offset);
        if let Some(info) = &batch.producer {
            self.producers.check(info, batch.checks, &self.topic_partition)?;
        }
        self.requeue_indexes();
        self.record_irregularity(&batch);
        let begins_epoch = self.epochs_changed || base_offset == 0;
        if batch.base_offset > base_offset && self.gaps_noted_in.replace(self.generation) != Some(self.generation) {
            let (path, content) = (self.dir.join(GAPS_FILE), Vec::new());
            self.submit(Work::Overwrite { path, content });
        }
        // Roll before updating the producer, because a roll takes a snapshot of the producer state.
        let rolled = self
            .should_roll(size_bytes, batch.last_offset, batch.max_timestamp, wall_ms)
            .then(|| {
                let rolled = Box::new(self.active.clone());
                self.roll(wall_ms);
                rolled
            });
        let mut completed = None;
        let producer = batch.producer.as_ref().map(|info| {
            let (ended, undo) = self.producers.apply(info);
            completed = ended;
            undo
        });
        let mark = self.active.mark();
        let epochs = self.assign_epoch(batch.leader_epoch, batch.base_offset);
        let position = self.active.size_bytes;
        self.index(&batch, position, size_bytes);
        self.next_offset = batch.last_offset + 1;
        if begins_epoch || epochs.is_some() {
            self.record_contents();
        }
        if let Some(completed) = completed {
            self.record_completed(&completed);
        }
        self.last_timestamp = batch.max_timestamp;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((base_offset, position));
        let end = LogPosition {
            offset: self.next_offset,
            segment: self.active.base_offset(),
            position: u64::from(self.active.size_bytes),
        };
        self.pending.push_back(Pending {
            base_offset,
            end,
            mark,
            producer,
            rolled,
            epochs,
        });
        let is_transactional = batch.producer.is_some_and(|info| info.is_transactional);
        let sync = self.sync_for_append(self.next_offset - base_offset, is_transactional);
        let wake_writer = self.queue.submit_and_wake_later(self.job(Work::Append {
            segment: Arc::clone(&self.active.segment),
            position,
            bytes: batch.bytes,
            next_offset: self.next_offset,
            sync,
        }));
        if self.active.size_bytes - self.active.index_flushed_at >= INDEX_FLUSH_INTERVAL_BYTES
            || self.active.aborted.has_unflushed()
        {
            self.flush_indexes(false);
        }
        if self.active.size_bytes - self.active.snapshot_at >= SNAPSHOT_INTERVAL_BYTES {
            self.snapshot_inside();
        }
        Ok(Assigned {
            base_offset,
            last_offset: batch.last_offset,
            wake_writer,
        })
    }

    /// Returns whether to roll before this append (Kafka: `LogSegment.shouldRoll`).
    ///
    /// Uses record timestamps, so that replayed records produce the same segments as the original ones.
    fn should_roll(&self, size_bytes: u32, last_offset: i64, max_timestamp: i64, wall_ms: i64) -> bool {
        let (active, config) = (&self.active, &self.config);
        let index_entries_max = (config.segment_index_bytes as usize) / OffsetEntry::SIZE_BYTES;
        let time_entries_max = (config.segment_index_bytes as usize) / TimeEntry::SIZE_BYTES;
        let waited_ms = match active.first_timestamp {
            Some(first) if first >= 0 => max_timestamp.saturating_sub(first),
            _ => wall_ms.saturating_sub(active.created_ms),
        };
        u64::from(active.size_bytes) + u64::from(size_bytes) > u64::from(config.segment_bytes)
            || (active.size_bytes > 0 && waited_ms > self.segment_ms())
            || active.offsets.len() >= index_entries_max.max(1)
            || active.times.len() + 1 >= time_entries_max.max(2)
            || last_offset - active.base_offset() > i64::from(i32::MAX)
    }

    /// Returns `segment.ms` minus this segment's jitter. For a compacted topic, `max.compaction.lag.ms` caps it.
    fn segment_ms(&self) -> i64 {
        let config = &self.config;
        let mut limit_ms = config.segment_ms;
        if config.cleanup_policy.compact {
            limit_ms = limit_ms.min(config.max_compaction_lag_ms.max(0));
        }
        // A jitter above the limit would roll a segment for every batch.
        let jitter_ms = config.segment_jitter_ms.min(limit_ms);
        if jitter_ms > 0 {
            // Derive the jitter from a hash, so that it differs between partitions but is constant for a segment.
            let mut hasher = DefaultHasher::new();
            (&self.topic_partition, self.active.base_offset()).hash(&mut hasher);
            limit_ms -= (hasher.finish() % jitter_ms.unsigned_abs()) as i64;
        }
        limit_ms
    }

    fn index(&mut self, batch: &Incoming, position: u32, size_bytes: u32) {
        let active = &mut self.active;
        let base_offset = active.segment.base_offset();
        active.first_timestamp.get_or_insert(batch.max_timestamp);
        if batch.max_timestamp > active.max_timestamp.timestamp {
            active.max_timestamp = MaxTimestamp {
                timestamp: batch.max_timestamp,
                offset: batch.last_offset,
            };
        }
        if active.bytes_since_entry > self.config.index_interval_bytes {
            let relative_offset = (batch.last_offset - base_offset) as u32;
            active.offsets.push(OffsetEntry {
                relative_offset,
                position,
            });
            if let Some(entry) = time_entry(active.times.last(), active.max_timestamp, base_offset) {
                active.times.push(entry);
            }
            active.bytes_since_entry = 0;
        }
        active.bytes_since_entry += size_bytes;
        active.size_bytes += size_bytes;
    }

    fn record_completed(&mut self, completed: &CompletedTxn) {
        if completed.aborted {
            let row = AbortedTxnRow {
                producer_id: completed.producer_id,
                first_offset: completed.first_offset,
                last_offset: completed.last_offset,
                last_stable_offset: completed.last_stable_offset,
            };
            self.active.aborted.push(row);
            self.active.aborted_digest = txn_index::digest(self.active.aborted_digest, [row]);
            self.record_active();
        }
    }

    /// Returns the cached position of the batch that contains `offset`, or the segment's size for the log end offset.
    pub fn recent_position(&self, offset: i64) -> Option<u64> {
        if offset == self.next_offset {
            return Some(u64::from(self.active.size_bytes));
        }
        let number = self
            .recent
            .partition_point(|(base_offset, _)| *base_offset <= offset)
            .checked_sub(1)?;
        Some(u64::from(self.recent[number].1))
    }

    /// Returns the bytes of all segments, the unwritten tail included.
    pub fn size_bytes(&self) -> u64 {
        self.closed.iter().map(|closed| closed.size_bytes).sum::<u64>() + u64::from(self.active.size_bytes)
    }

    /// Returns the in-memory indexes of a segment, or `None` if they are only on disk. `closed.len()` selects the
    /// active segment.
    pub fn memory_indexes(&self, number: usize) -> Option<(&IndexTail<OffsetEntry>, &IndexTail<TimeEntry>)> {
        match self.closed.get(number) {
            Some(closed) => closed
                .unsettled
                .as_ref()
                .map(|indexes| (&*indexes.offsets, &*indexes.times)),
            None => Some((&self.active.offsets, &self.active.times)),
        }
    }

    /// Returns the index of the closed segment that would hold `offset`; `closed.len()` for the active one.
    pub fn segment_number(&self, offset: i64) -> usize {
        if offset >= self.active.base_offset() {
            return self.closed.len();
        }
        self.closed
            .partition_point(|closed| closed.segment.base_offset() <= offset)
            .saturating_sub(1)
    }

    /// Removes the first `count` closed segments and queues the deletion of their files. They must lie below the log
    /// start offset.
    pub fn remove_segments(&mut self, count: usize) {
        let mut paths = Vec::new();
        let removed: Vec<ClosedSegment> = self.closed.drain(..count).collect();
        for closed in removed {
            // A pending sync normally waits for the segment's indexes to be written. A removed segment's indexes are
            // never read again, so queue its sync now.
            if let Some(place) = self
                .to_sync
                .iter()
                .position(|(known, _)| Arc::ptr_eq(known, &closed.segment))
                && let Some((segment, next_offset)) = self.to_sync.remove(place)
            {
                self.queue_segment_sync(segment, next_offset);
            }
            for suffix in [
                "log",
                OffsetEntry::SUFFIX,
                TimeEntry::SUFFIX,
                AbortedTxnRow::SUFFIX,
                "snapshot",
            ] {
                paths.push(closed.segment.path(suffix));
            }
        }
        if !paths.is_empty() {
            self.record_contents();
            self.queue.record_soon(&self.topic_partition);
            self.submit(Work::Retire(paths));
        }
    }

    /// Removes the segments that end at or below the log start offset.
    pub fn remove_segments_below_start(&mut self) {
        // An empty active segment has no file yet. Keep the older segments until that file exists.
        if self.is_swapping || self.active.size_bytes == 0 {
            return; // the next retention check retries
        }
        let ends = self.closed.iter().skip(1).map(|closed| closed.segment.base_offset());
        let ends = ends.chain([self.active.base_offset()]);
        // A queued append could recreate a removed segment's file, so keep the segments with unwritten appends.
        let limit = self.log_start_offset.min(self.visible.segment);
        let count = ends.take(self.closed.len()).take_while(|end| *end <= limit).count();
        self.remove_segments(count);
    }

    /// Queues the final writes before a close: the last index entries and the producer snapshot.
    pub fn flush_for_close(&mut self) {
        self.requeue_indexes();
        if self.active.size_bytes > 0 {
            self.finish_active();
        }
        if self.last_snapshot.is_some() || self.next_offset > self.log_start_offset || !self.producers.is_empty() {
            self.snapshot();
        }
        self.record_contents();
    }

    /// Advances the log start offset.
    pub fn advance_log_start_offset(&mut self, offset: i64) {
        if offset <= self.log_start_offset {
            return;
        }
        self.log_start_offset = offset;
        self.io.cell.log_start_offset.store(offset, Ordering::Relaxed);
        if let Some(producers) = self.producers.allocated() {
            producers.on_log_start_offset(offset);
        }
        // With an object store this is only the local start, and the epochs before it remain valid.
        if !self.config.remote.is_enabled() && self.epochs.truncate_from_start(offset) {
            self.write_epochs();
        }
    }
}

/// Like `batch_info`, for the batch at `position` in a file. Reads the marker of a control batch.
pub(crate) fn read_batch_info(file: &dyn LogFile, position: u64, header: BatchHeader<'_>) -> io::Result<BatchInfo> {
    if !header.is_control() {
        return Ok(batch_info(header, None));
    }
    let mut bytes = vec![0; header.size_bytes()];
    file.read_exact_at(&mut bytes, position)?;
    // One flipped bit would turn an abort into a commit.
    let batch = BatchView::parse(&bytes).and_then(|batch| batch.verify_crc().map(|()| batch));
    let batch = batch.map_err(|error| WalkError::Bad { position, error })?;
    Ok(batch_info(*batch, end_txn_marker(&batch)))
}

/// Extracts the producer fields of a batch that has a producer id. `marker` is its transaction marker, if any.
pub fn batch_info(header: BatchHeader<'_>, marker: Option<EndTxnMarker>) -> BatchInfo {
    BatchInfo {
        producer_id: header.producer_id(),
        producer_epoch: header.producer_epoch(),
        base_sequence: header.base_sequence(),
        last_sequence: header.last_sequence(),
        base_offset: header.base_offset(),
        last_offset: header.last_offset(),
        timestamp: header.max_timestamp(),
        is_transactional: header.is_transactional(),
        marker,
    }
}

/// Returns the transaction marker in a control batch, if any.
///
/// An unreadable control batch yields `None`; batches are validated before they get here.
pub fn end_txn_marker(batch: &BatchView<'_>) -> Option<EndTxnMarker> {
    if !batch.is_control() {
        return None;
    }
    let marker = TransactionMarker::parse(batch).ok().flatten()?;
    Some(EndTxnMarker {
        commit: marker.marker_type == MarkerType::Commit,
        coordinator_epoch: marker.coordinator_epoch,
    })
}

/// Rejects an append that is larger than `segment.bytes`.
pub fn check_size(size_bytes: usize, config: &LogConfig, topic_partition: &TopicPartition) -> Result<()> {
    if size_bytes > config.segment_bytes as usize {
        return Err(Error::RecordListTooLarge {
            topic_partition: topic_partition.clone(),
            size_bytes,
            segment_bytes: config.segment_bytes as usize,
        });
    }
    Ok(())
}
