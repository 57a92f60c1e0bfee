//! Segment rolling, and the auxiliary files of a log: indexes, producer snapshots and leader epochs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{ActiveSegment, ClosedSegment, Log, UnsettledIndexes};
use crate::epoch_cache::{self, EpochCache};
use crate::index::{IndexEntry, IndexTail};
use crate::offset_index::OffsetEntry;
use crate::segment::{Segment, file_name, time_entry};
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;
use crate::writer::Work;

impl Log {
    /// Closes the active segment and starts a new one at the log end offset.
    pub fn roll(&mut self, wall_ms: i64) {
        if self.active.size_bytes > 0 || self.active.base_offset() < self.next_offset {
            self.finish_active();
            let has_aborted = !self.active.aborted.is_empty();
            let unsettled = UnsettledIndexes {
                offsets: std::mem::take(&mut self.active.offsets),
                times: std::mem::take(&mut self.active.times),
                aborted: std::mem::take(&mut self.active.aborted),
            };
            let closed = ClosedSegment {
                segment: Arc::clone(&self.active.segment),
                size_bytes: u64::from(self.active.size_bytes),
                has_aborted,
                aborted_digest: self.active.aborted_digest,
                unsettled: Some(Arc::new(unsettled)),
            };
            self.closed.push(closed);
            self.io.cell.rolls_outstanding.fetch_add(1, Ordering::AcqRel);
            self.submit(Work::Settle(
                self.topic_partition.clone(),
                Arc::clone(&self.active.segment),
            ));
            self.to_sync
                .push_back((Arc::clone(&self.active.segment), self.next_offset));
        }
        if let Some(inner) = self.active.inner_snapshot {
            self.remove_snapshot(inner);
        }
        self.snapshot();
        self.active = ActiveSegment::new(Segment::new(Arc::clone(&self.dir), self.next_offset), wall_ms);
        self.recent.clear();
        self.record_contents();
    }

    /// Writes the final index entries of the active segment, on roll or close.
    pub(crate) fn finish_active(&mut self) {
        let active = &mut self.active;
        if let Some(entry) = time_entry(active.times.last(), active.max_timestamp, active.base_offset()) {
            active.times.push(entry);
        }
        active.segment.set_max_timestamp(active.max_timestamp);
        self.flush_indexes(true);
        self.active.segment.invalidate_indexes();
    }

    pub(super) fn flush_indexes(&mut self, closing: bool) {
        let mut works = Vec::new();
        let segment = Arc::clone(&self.active.segment);
        let mut flush = |suffix, taken: Option<(u64, Vec<u8>)>, len: usize, size: usize| {
            let (position, bytes) = match taken {
                Some(taken) => taken,
                // An empty file means an empty index, whereas a missing file would trigger a rebuild.
                None if closing && suffix != AbortedTxnRow::SUFFIX => ((len * size) as u64, Vec::new()),
                None => return,
            };
            works.push(Work::Index {
                segment: Arc::clone(&segment),
                suffix,
                position,
                bytes,
                closing,
            });
        };
        let active = &mut self.active;
        let offsets = active.offsets.take_unflushed();
        let times = active.times.take_unflushed();
        let aborted = active.aborted.take_unflushed();
        // Write the time index first. Startup resumes scanning at the last offset index entry, so all time index
        // entries before that point must already be in their file.
        flush(TimeEntry::SUFFIX, times, active.times.len(), TimeEntry::SIZE_BYTES);
        flush(
            OffsetEntry::SUFFIX,
            offsets,
            active.offsets.len(),
            OffsetEntry::SIZE_BYTES,
        );
        flush(
            AbortedTxnRow::SUFFIX,
            aborted,
            active.aborted.len(),
            AbortedTxnRow::SIZE_BYTES,
        );
        active.index_flushed_at = active.size_bytes;
        active.flush_in_flight.get_or_insert(Box::new((
            self.next_offset,
            active.offsets.flushed_len(),
            active.times.flushed_len(),
            active.aborted.flushed_len(),
        )));
        for work in works {
            self.submit(work);
        }
    }

    /// Queues the last index entries of rolled segments again, because a failed write may have dropped their jobs.
    ///
    /// These entries must be written before the next records and the next producer snapshot, because recovery takes
    /// those as proof that the indexes are complete. The call is deferred until the next append, when disk space may be
    /// available again.
    pub(super) fn requeue_indexes(&mut self) {
        if !std::mem::take(&mut self.requeues_indexes) {
            return;
        }
        for (segment, _) in self.to_sync.iter() {
            let mut closed = self.closed.iter().rev();
            if let Some(closed) = closed.find(|closed| Arc::ptr_eq(&closed.segment, segment))
                && let Some(unsettled) = &closed.unsettled
            {
                self.requeue_index(segment, &unsettled.times);
                self.requeue_index(segment, &unsettled.offsets);
                let (position, rows) = unsettled.aborted.unconfirmed();
                if !rows.is_empty() {
                    self.submit(Work::Index {
                        segment: Arc::clone(segment),
                        suffix: AbortedTxnRow::SUFFIX,
                        position,
                        bytes: rows.to_vec(),
                        closing: true,
                    });
                }
                self.submit(Work::Settle(self.topic_partition.clone(), Arc::clone(segment)));
            }
        }
    }

    /// Queues a rewrite of a whole index, because the writer removes an index file if writing its last entries fails.
    /// If part of the index is no longer in memory, removes the file instead, so that it is rebuilt from the records on
    /// first use.
    fn requeue_index<E: IndexEntry>(&self, segment: &Arc<Segment>, index: &IndexTail<E>) {
        let work = if index.dropped_len() > 0 {
            let path = segment.path(E::SUFFIX);
            Work::Remove { path }
        } else {
            Work::Index {
                segment: Arc::clone(segment),
                suffix: E::SUFFIX,
                position: 0,
                bytes: index.in_memory().bytes_from(0).to_vec(),
                closing: true,
            }
        };
        self.submit(work);
    }

    fn snapshot_path(&self, offset: i64) -> PathBuf {
        self.dir.join(file_name(offset, "snapshot"))
    }

    fn remove_snapshot(&self, offset: i64) {
        self.submit(Work::Remove {
            path: self.snapshot_path(offset),
        });
    }

    /// Queues a snapshot of the producer state at the log end offset.
    pub(crate) fn snapshot(&mut self) {
        if self.last_snapshot == Some(self.next_offset) {
            return;
        }
        let content = self.producers.encode_snapshot();
        self.submit(Work::Overwrite {
            path: self.snapshot_path(self.next_offset),
            content,
        });
        self.last_snapshot = Some(self.next_offset);
    }

    pub(super) fn snapshot_inside(&mut self) {
        let previous = self.active.inner_snapshot;
        self.snapshot();
        if let Some(previous) = previous.filter(|&previous| previous != self.next_offset) {
            self.remove_snapshot(previous);
        }
        self.active.inner_snapshot = Some(self.next_offset);
        self.active.snapshot_at = self.active.size_bytes;
    }

    /// Starts a leader epoch at the log end offset.
    ///
    /// Thousands of partitions start an epoch at every startup, so the checkpoint is written only with the first
    /// append. Until then the epoch is empty.
    pub fn begin_epoch(&mut self, leader_epoch: i32) {
        self.epochs_changed |= self.epochs.assign(leader_epoch, self.next_offset);
    }

    pub(super) fn assign_epoch(&mut self, leader_epoch: i32, base_offset: i64) -> Option<Box<EpochCache>> {
        let mut before = None;
        if self.epochs.latest_epoch() != Some(leader_epoch) && leader_epoch >= 0 {
            before = Some(Box::new(self.epochs.clone()));
            self.epochs_changed |= self.epochs.assign(leader_epoch, base_offset);
        }
        if std::mem::take(&mut self.epochs_changed) {
            self.write_epochs();
        }
        before
    }

    /// Replaces `leader-epoch-checkpoint`.
    pub(crate) fn write_epochs(&self) {
        let path = self.dir.join(epoch_cache::FILE_NAME);
        self.submit(Work::Overwrite {
            path,
            content: self.epochs.encode().into_bytes(),
        });
    }
}
