//! Keeps a log's record in the manifest current. The record is written later, and applies below the durable offset.

use super::{Incoming, Log};
use crate::integrity::{Extent, Indexed};
use crate::manifest::SegmentEntry;

impl Log {
    /// Updates the record after a change of the segments or the leader epochs.
    ///
    /// A log that never had a record needs no entry. Nor does a diskless log, whose files are only a cache.
    pub fn record_contents(&self) {
        if self.next_offset == 0 || self.config.remote.is_diskless {
            self.io.cell.clear_contents();
            return;
        }
        let bases = self.closed.iter().skip(1).map(|closed| closed.segment.base_offset());
        let closed = self.closed.iter().zip(bases.chain([self.active.base_offset()]));
        let entries = closed.map(|(closed, end_offset)| SegmentEntry {
            base_offset: closed.segment.base_offset(),
            end_offset,
            size_bytes: closed.size_bytes,
            max_timestamp: closed.segment.known_max_timestamp(),
            aborted_digest: closed.aborted_digest,
        });
        let is_stable = |entry: &SegmentEntry| !self.replacing.contains(&entry.base_offset);
        let recorded = self.log_start_offset..self.next_offset.min(self.io.cell.recorded_below());
        self.io.cell.update_contents(self.topic_id, |contents| {
            contents.closed = entries.filter(is_stable).collect();
            contents.active = Some(self.active_entry());
            // A leader epoch that is lower than the log's, as after the metadata was recovered from an older copy,
            // replaces the entries of the batches before it.
            let starts = contents
                .epochs
                .entries()
                .iter()
                .map(|entry| entry.start_offset.max(recorded.start));
            let is_changed = |offset| contents.epochs.epoch_of(offset) != self.epochs.epoch_of(offset);
            if starts.filter(|offset| recorded.contains(offset)).any(is_changed) {
                contents.foreign_below = self.next_offset;
            }
            contents.epochs.clone_from(&self.epochs);
            // An epoch without records begins at every startup, and must not change the record of a quiet log.
            contents.epochs.truncate_from_end(self.next_offset);
            contents
                .corrupt
                .retain(|range| range.end_offset > self.log_start_offset);
        });
        self.io.cell.set_contents_current();
    }

    /// Like `record_contents`, if only the active segment has changed.
    pub(super) fn record_active(&self) {
        if !self.config.remote.is_diskless {
            let entry = Some(self.active_entry());
            self.io
                .cell
                .update_contents(self.topic_id, |contents| contents.active = entry);
        }
    }

    /// Notes that the offsets and the leader epoch of the next batch will not follow from those before it.
    pub(super) fn record_irregularity(&self, batch: &Incoming) {
        let (base_offset, leader_epoch) = (batch.base_offset, batch.leader_epoch);
        let has_gap = base_offset > self.next_offset;
        let is_older = self.epochs.latest_epoch() != Some(leader_epoch)
            && self
                .epochs
                .epoch_of(self.next_offset - 1)
                .is_some_and(|epoch| leader_epoch < epoch);
        if (has_gap || is_older) && !self.config.remote.is_diskless {
            self.io.cell.update_contents(self.topic_id, |contents| {
                contents.allow_gaps_below(base_offset);
                if is_older {
                    contents.allow_foreign_below(batch.last_offset + 1);
                }
            });
        }
    }

    fn active_entry(&self) -> SegmentEntry {
        SegmentEntry {
            base_offset: self.active.base_offset(),
            end_offset: self.next_offset,
            size_bytes: u64::from(self.active.size_bytes),
            max_timestamp: Some(self.active.max_timestamp),
            aborted_digest: self.active.aborted_digest,
        }
    }

    /// Returns the readable part of a segment; `closed.len()` selects the active one.
    pub fn extent(&self, number: usize) -> Extent {
        let (segment, size_bytes) = match self.closed.get(number) {
            Some(closed) => (&closed.segment, closed.size_bytes),
            None => (&self.active.segment, 0),
        };
        let base_offset = segment.base_offset();
        let next = self
            .closed
            .get(number + 1)
            .map_or(&self.active.segment, |next| &next.segment);
        let (size_bytes, end_offset) = match base_offset.cmp(&self.visible.segment) {
            std::cmp::Ordering::Less => (size_bytes, next.base_offset()),
            std::cmp::Ordering::Equal => (self.visible.position, self.visible.offset),
            std::cmp::Ordering::Greater => (0, base_offset),
        };
        Extent {
            segment: std::sync::Arc::clone(segment),
            size_bytes,
            end_offset,
            rules: self.io.cell.rules(),
        }
    }

    /// Returns how much of a segment's indexes is in their files.
    pub fn indexed(&self, number: usize) -> Indexed {
        match self.memory_indexes(number) {
            Some((offsets, times)) => Indexed::Partly {
                offsets: offsets.dropped_len(),
                times: times.dropped_len(),
            },
            None => Indexed::Fully {
                aborted_digest: self.closed[number].aborted_digest,
            },
        }
    }
}
