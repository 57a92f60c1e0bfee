//! The progress of appends: written, synced or rolled back.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Log, LogParts, LogPosition};
use crate::segment::Segment;
use crate::writer::{BackgroundJob, LogIo, SyncKind, Work};

/// Number of past rollbacks to remember, because callers may still query whether their appends survived.
const ROLLBACKS_MAX: usize = 16;
/// Maximum number of end positions in `Log::ends`.
const ENDS_MAX: usize = 4096;

impl Log {
    /// Returns whether records must be synced before readers may see them.
    fn sync_before_visible(&self) -> bool {
        self.config.flush_messages <= 1
    }

    /// Returns the sync that the latest append needs, which has `count` records.
    pub(super) fn sync_for_append(&mut self, count: i64, is_transactional: bool) -> Option<SyncKind> {
        let sync = self.config.sync;
        let is_required = sync.is_enabled || (sync.covers_transactions && is_transactional);
        if is_required {
            self.hold_until_synced();
        }
        self.messages_since_sync += count;
        if self.messages_since_sync >= self.config.flush_messages {
            self.messages_since_sync = 0;
            return Some(SyncKind::Flush);
        }
        is_required.then_some(SyncKind::Shared)
    }

    /// Keeps the records appended so far from being committed before they are synced.
    fn hold_until_synced(&mut self) {
        self.sync_required_to = self.next_offset;
        self.track_ends();
    }

    /// Starts tracking batch end positions, because the high watermark can be below the log end.
    pub fn track_ends(&mut self) {
        let visible = self.visible;
        self.ends.get_or_insert_with(|| [visible].into());
    }

    /// Syncs the records that did not arrive under the current settings, if those may require it: the records of a
    /// recovered log, and those from before a change of the settings.
    pub fn sync_inherited(&mut self) {
        if self.config.sync.covers_any() && self.synced_offset < self.next_offset {
            self.hold_until_synced();
            self.submit(Work::Sync(SyncKind::Shared));
        }
    }

    /// Returns whether records wait for a sync before they may be committed.
    pub fn awaits_sync(&self) -> bool {
        self.synced_offset < self.sync_required_to
    }

    /// Returns the offset up to which this replica vouches for its records: they are written, and synced if required.
    pub fn committable_offset(&self) -> i64 {
        if self.awaits_sync() {
            self.synced_offset.min(self.visible.offset)
        } else {
            self.visible.offset
        }
    }

    /// Handles a write completion of the current generation. Returns whether more records became visible.
    pub fn on_written(&mut self, next_offset: i64) -> bool {
        debug_assert!(next_offset <= self.next_offset);
        self.written_offset = self.written_offset.max(next_offset);
        if let Some((offset, offsets, times, aborted)) = self.active.flush_in_flight.as_deref().copied()
            && self.written_offset > offset
        {
            let active = &mut self.active;
            active.flush_in_flight = None;
            let dropped = active.offsets.dropped_len() + active.times.dropped_len();
            active.offsets.confirm(offsets);
            active.times.confirm(times);
            active.aborted.confirm(aborted);
            if active.offsets.dropped_len() + active.times.dropped_len() > dropped {
                // The cached copy of the index files lacks the entries that were just evicted from memory.
                active.segment.invalidate_indexes();
            }
        }
        // Sync a rolled segment once the next segment has written records. Jobs run in order, so the rolled segment's
        // last index entries have been written by then.
        while self
            .to_sync
            .front()
            .is_some_and(|(_, end_offset)| *end_offset < self.written_offset)
        {
            if let Some((segment, next_offset)) = self.to_sync.pop_front() {
                let mut closed = self.closed.iter_mut().rev();
                if let Some(closed) = closed.find(|closed| Arc::ptr_eq(&closed.segment, &segment)) {
                    closed.unsettled = None;
                    // The cached copy of the index files may be incomplete.
                    segment.invalidate_indexes();
                }
                self.queue_segment_sync(segment, next_offset);
            }
        }
        let limit = if self.sync_before_visible() {
            self.synced_offset
        } else {
            self.written_offset
        };
        self.advance_visible(limit)
    }

    /// Handles a sync completion of the current generation. Returns whether more records became visible.
    pub fn on_synced(&mut self, next_offset: i64) -> bool {
        self.synced_offset = self.synced_offset.max(next_offset);
        self.on_written(next_offset)
    }

    /// Stops tracking the completed transactions below a new high watermark.
    pub fn on_high_watermark(&mut self, high_watermark: i64) {
        if let Some(producers) = self.producers.allocated() {
            producers.on_high_watermark(high_watermark);
        }
    }

    fn advance_visible(&mut self, limit: i64) -> bool {
        let before = self.visible.offset;
        while let Some(first) = self.pending.front().filter(|first| first.end.offset <= limit) {
            self.visible = first.end;
            self.pending.pop_front();
            if let Some(ends) = &mut self.ends {
                ends.push_back(self.visible);
            }
        }
        if let Some(ends) = self.ends.as_mut().filter(|ends| ends.len() > ENDS_MAX) {
            // Drop every second position, but keep the last. For a follower that lags by this many appends, the high
            // watermark then advances in larger steps.
            let len = ends.len();
            let mut place = 0;
            ends.retain(|_| {
                place += 1;
                place % 2 == 0 || place == len
            });
        }
        self.visible.offset > before
    }

    /// Removes the end positions at or below `offset` from `ends`, and returns the last one removed.
    pub fn take_end(&mut self, offset: i64) -> Option<LogPosition> {
        let ends = self.ends.as_mut()?;
        let count = ends.partition_point(|end| end.offset <= offset);
        ends.drain(..count).next_back()
    }

    /// Applies the writer's progress in the current generation without waiting for its completions.
    pub fn on_progress(&mut self, written_offset: i64, synced_offset: i64) {
        self.synced_offset = self.synced_offset.max(synced_offset.min(self.next_offset));
        self.on_written(written_offset.min(self.next_offset));
    }

    /// Rolls back the unwritten appends and starts a new generation, after a write failed for lack of space.
    pub fn roll_back(&mut self) {
        while self
            .pending
            .back()
            .is_some_and(|last| last.end.offset > self.written_offset)
        {
            let Some(last) = self.pending.pop_back() else { break };
            if let Some(undo) = last.producer {
                self.producers.undo(undo);
            }
            if let Some(epochs) = last.epochs {
                self.epochs = *epochs;
            }
            self.active.rewind(&last.mark);
            self.next_offset = last.base_offset;
            if let Some(rolled) = last.rolled
                && self.written_offset < last.base_offset
            {
                // The previous segment's last records are also unwritten, so it becomes the active segment again.
                self.closed.pop();
                if self.to_sync.pop_back().is_some() {
                    self.io.cell.rolls_outstanding.fetch_sub(1, Ordering::AcqRel);
                }
                self.active = *rolled;
                self.active.segment = self.active.segment.fresh_handle();
            }
        }
        debug_assert_eq!(self.next_offset, self.written_offset);
        self.active.distrust_indexes();
        self.record_contents();
        self.requeues_indexes = !self.to_sync.is_empty();
        self.recent.clear();
        self.last_snapshot = None;
        self.end_generation();
        // The epoch checkpoint may reflect appends that were rolled back.
        self.epochs_changed = true;
        // A sync requested for the remaining records may have been dropped, and a caller may be waiting for it.
        self.messages_since_sync = self.written_offset - self.synced_offset;
        self.sync_required_to = self.sync_required_to.min(self.next_offset);
        if self.messages_since_sync >= self.config.flush_messages {
            self.request_sync();
        } else if self.awaits_sync() {
            self.submit(Work::Sync(SyncKind::Shared));
        }
    }

    fn end_generation(&mut self) {
        if self.rollbacks.len() == ROLLBACKS_MAX {
            self.rollbacks.pop_front();
        }
        self.rollbacks.push_back((self.generation, self.written_offset));
        self.generation += 1;
        self.io.generation.store(self.generation, Ordering::Relaxed);
    }

    /// Returns the offset to which the appends of `generation` were rolled back, or `None` for the current generation.
    ///
    /// Returns 0 for a generation so old that its rollback is no longer remembered.
    pub fn rollback_offset_of(&self, generation: u32) -> Option<i64> {
        if generation == self.generation {
            return None;
        }
        // Records that survived one rollback may have been lost in a later one, so take the minimum.
        Some(
            self.rollbacks
                .iter()
                .filter(|(ended, _)| *ended >= generation)
                .map(|(_, cut)| *cut)
                .min()
                .unwrap_or(0),
        )
        .filter(|_| self.rollbacks.front().is_some_and(|(oldest, _)| *oldest <= generation))
        .or(Some(0))
    }

    /// Replaces the log's state with the result of a recovery, and starts a new generation.
    pub fn reload(&mut self, mut parts: LogParts, io: Arc<LogIo>) {
        parts.producers.recall(&self.producers);
        self.written_offset = self.written_offset.min(parts.next_offset);
        self.end_generation();
        self.io
            .cell
            .rolls_outstanding
            .fetch_sub(self.to_sync.len() as u32, Ordering::AcqRel);
        let mut fresh = Self::new(
            self.topic_partition.clone(),
            Arc::clone(&self.dir),
            Arc::clone(&self.config),
            parts,
            io,
            Arc::clone(&self.queue),
        );
        fresh.rollbacks = std::mem::take(&mut self.rollbacks);
        fresh.ends = self.ends.as_ref().map(|_| [fresh.visible].into());
        *self = fresh;
        self.record_contents();
    }

    /// Queues a sync of the segments, for everything appended so far.
    pub fn request_sync(&mut self) {
        self.messages_since_sync = 0;
        self.submit(Work::Sync(SyncKind::Flush));
    }

    /// Registers the data that is written but not durable when a log is opened, so that it gets synced. Closed segments
    /// and their indexes are synced in the background.
    pub fn adopt_unsynced(&mut self) {
        let recovery_point = self.io.cell.recovery_point();
        let ends: Vec<i64> = self
            .closed
            .iter()
            .skip(1)
            .map(|closed| closed.segment.base_offset())
            .collect();
        let ends = ends.into_iter().chain([self.active.base_offset()]);
        let mut unsynced = Vec::new();
        for (closed, next_offset) in self.closed.iter().zip(ends).filter(|(_, end)| *end > recovery_point) {
            unsynced.push(Arc::clone(&closed.segment));
            self.io.cell.rolls_outstanding.fetch_add(1, Ordering::AcqRel);
            self.queue_segment_sync(Arc::clone(&closed.segment), next_offset);
        }
        if self.next_offset > recovery_point && self.active.size_bytes > 0 {
            unsynced.push(Arc::clone(&self.active.segment));
        }
        self.io.adopt(unsynced, self.next_offset);
    }

    pub(super) fn queue_segment_sync(&self, segment: Arc<Segment>, next_offset: i64) {
        let log = Arc::clone(&self.io);
        self.queue.background_job(BackgroundJob::SyncSegment {
            log,
            segment,
            next_offset,
        });
    }

    /// Returns the number of records appended since the last sync request.
    pub fn messages_since_sync(&self) -> i64 {
        self.messages_since_sync
    }
}
