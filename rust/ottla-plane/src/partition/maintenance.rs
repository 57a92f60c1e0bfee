//! Retention and compaction of one partition. These calls do file I/O and run on a worker thread.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_log::cleaner::{CleanPlan, CleanedGroup, LastRecord, SourceSegment};
use ottla_log::config::LogConfig;
use ottla_log::error::{Error, Result};
use ottla_log::fs::OpenMode;
use ottla_log::log::{ClosedSegment, LogPosition};
use ottla_log::remote::secure_snapshot;
use ottla_log::retention::{RetentionSegment, count_deletable};
use ottla_log::segment::Segment;
use ottla_log::txn_index::AbortedTxnRow;
use ottla_log::walk::Walk;

use super::changes::lock;
use super::{Partition, State, Status};

/// The dirty range of a log.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct CleanCandidate {
    pub first_dirty_offset: i64,
    /// Base offset of the first segment that may not be cleaned yet.
    pub end_offset: i64,
    pub dirty_bytes: u64,
    /// The dirty fraction of the cleanable bytes.
    pub dirty_ratio: f64,
    /// `min.cleanable.dirty.ratio` or `max.compaction.lag.ms` is exceeded.
    pub is_due: bool,
}

/// A segment swap whose files are not all renamed yet.
#[derive(Debug)]
pub(super) struct UnfinishedSwap {
    group: CleanedGroup,
    new: Arc<Segment>,
}

/// A snapshot of the closed segments, each with its end offset.
struct Closed {
    segments: Vec<(ClosedSegment, i64)>,
    config: Arc<LogConfig>,
}

impl Closed {
    fn of(state: &State) -> Self {
        let log = &state.log;
        let ends = log.closed.iter().skip(1).map(|closed| closed.segment.base_offset());
        let ends = ends.chain([log.active.base_offset()]);
        Self {
            segments: log.closed.iter().cloned().zip(ends).collect(),
            config: Arc::clone(&log.config),
        }
    }

    /// Returns the segments starting with the one that contains `offset`.
    fn from(&self, offset: i64) -> &[(ClosedSegment, i64)] {
        &self.segments[self.segments.partition_point(|(_, end)| *end <= offset)..]
    }
}

impl Partition {
    /// Advances the log start offset to `offset` (-1 for the high watermark) and returns the new value. Files are
    /// deleted later. Non-blocking.
    ///
    /// # Errors
    /// `OffsetOutOfRange` above the high watermark, `PolicyViolation` for a topic that is only compacted, `NotLeader`.
    pub fn delete_records(&self, offset: i64) -> Result<i64> {
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, -1)?;
        self.check_writable(&state)?;
        let policy = state.log.config.cleanup_policy;
        if policy.compact && !policy.delete {
            return Err(Error::PolicyViolation {
                topic_partition: self.topic_partition.clone(),
                reason: "records cannot be deleted from a topic whose cleanup.policy does not include delete",
            });
        }
        let high_watermark = state.high_watermark.offset;
        let offset = if offset == -1 { high_watermark } else { offset };
        if !(0..=high_watermark).contains(&offset) {
            return Err(Error::OffsetOutOfRange {
                topic_partition: self.topic_partition.clone(),
                offset,
                log_start_offset: state.log.log_start_offset,
                log_end_offset: high_watermark,
            });
        }
        state.advance_log_start_offset(offset);
        state.log.remove_segments_below_start();
        Ok(state.log_start_offset())
    }

    /// Deletes the oldest segments according to `retention.ms`, `retention.bytes` and the log start offset, and returns
    /// their number. Rolls a new segment first if all would be deleted. Blocking; call every
    /// `log.retention.check.interval.ms`.
    ///
    /// # Errors
    /// `Storage`, `LogOffline`, `LogClosed`.
    #[expect(
        clippy::too_many_lines,
        reason = "the order of its steps decides what a crash leaves"
    )]
    pub fn delete_old_segments(&self, wall_ms: i64) -> Result<usize> {
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let (closed, (mut active, active_segment), (config, log_start_offset), total_ms, limit) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            let log = &state.log;
            let active = RetentionSegment {
                end_offset: log.next_offset,
                size_bytes: u64::from(log.active.size_bytes),
                newest_ms: Some(log.active.max_timestamp.timestamp).filter(|timestamp| *timestamp >= 0),
            };
            // A queue's unfinished jobs may leave the disk only if they stay readable in the bucket.
            let is_whole = state.remote.is_none() || state.is_kept_whole();
            let limit = is_whole.then(|| self.retention_limit_of(&state));
            (
                Closed::of(&state),
                (active, Arc::clone(&log.active.segment)),
                state.local_retention(self.dir.is_full()),
                log.config.retention_ms,
                state.high_watermark.offset.min(limit.unwrap_or(i64::MAX)),
            )
        };
        let config = &*config;
        let is_copy = config.remote.is_enabled() && config.retention_ms != total_ms;
        let expires = config.cleanup_policy.delete && config.retention_ms >= 0;
        // A record from the future must not pin a segment that the bucket retains (KAFKA-20609).
        let anchored = |segment: &Segment, newest_ms: Option<i64>| match newest_ms {
            Some(future_ms) if is_copy && future_ms > wall_ms => self.modified_ms(segment),
            known => known,
        };
        let corrupt = self.corrupt_ranges();
        // Finding a segment's age may read a file, so stop at the first segment that has not expired.
        let mut may_be_over = expires;
        let mut segments = Vec::with_capacity(closed.segments.len() + 1);
        for (
            ClosedSegment {
                segment, size_bytes, ..
            },
            end_offset,
        ) in &closed.segments
        {
            let newest_ms = if may_be_over {
                // The newest records of a salvaged segment may be the lost ones, so its age counts from the salvage.
                let is_corrupt = corrupt
                    .iter()
                    .any(|range| range.within(segment.base_offset()..*end_offset).is_some());
                let salvaged_ms = is_corrupt.then(|| self.modified_ms(segment).unwrap_or(wall_ms));
                anchored(segment, self.newest_ms(segment, *size_bytes, config)?).max(salvaged_ms)
            } else {
                None
            };
            may_be_over = newest_ms.is_some_and(|newest_ms| wall_ms.saturating_sub(newest_ms) > config.retention_ms);
            segments.push(RetentionSegment {
                end_offset: *end_offset,
                size_bytes: *size_bytes,
                newest_ms,
            });
        }
        if may_be_over {
            active.newest_ms =
                anchored(&active_segment, active.newest_ms).or_else(|| self.modified_ms(&active_segment));
        }
        segments.push(active);
        let count = count_deletable(&segments, config, log_start_offset, limit, wall_ms);
        let expired_offset = segments[..count].last().map_or(0, |segment| segment.end_offset);
        let deletable_offset = lock(&self.state).deletable_offset(expired_offset);
        let count = segments[..count].partition_point(|segment| segment.end_offset <= deletable_offset);
        if count == 0 {
            return Ok(0);
        }
        let (io, remaining, deleted) = {
            let mut state = lock(&self.state);
            self.check_online(&state)?;
            if count > closed.segments.len() {
                if state.log.next_offset > active.end_offset {
                    return Ok(0); // new records were appended; retry at the next retention check
                }
                state.log.roll(wall_ms);
            }
            let log = &state.log;
            let is_emptied = log.active.size_bytes == 0 && count >= log.closed.len();
            let remaining = is_emptied.then(|| Arc::clone(&log.active.segment));
            let is_tiered = state.remote.is_some() && !state.is_diskless();
            let deleted = is_tiered.then(|| log.closed.iter().take(count).cloned().collect::<Vec<_>>());
            (Arc::clone(&log.io), remaining, deleted)
        };
        // Wait for the writer, which may still have to create the index files of the segment that was just closed.
        self.dir.wait_written(&io);
        if let Some(segment) = remaining {
            self.make_file(&segment).map_err(Error::storage("rolling a segment"))?;
        }
        if let Some(deleted) = deleted {
            secure_snapshot(&self.dir.files, &self.path, &deleted, segments[count - 1].end_offset)
                .map_err(Error::storage("syncing a producer snapshot"))?;
        }
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        let is_same = |(now, then): (&ClosedSegment, &(ClosedSegment, i64))| Arc::ptr_eq(&now.segment, &then.0.segment);
        if state.log.closed.len() < count || !state.log.closed.iter().zip(&closed.segments).take(count).all(is_same) {
            return Ok(0); // the log was truncated or reopened in the meantime
        }
        if state.log.config.remote.keeps_local != config.remote.keeps_local {
            return Ok(0); // the replica may already have reported that it keeps them
        }
        if state.is_kept_whole() {
            state.advance_log_start_offset(segments[count - 1].end_offset); // the total retention has expired them
        }
        state.log.advance_log_start_offset(segments[count - 1].end_offset);
        state.log.remove_segments(count);
        Ok(count)
    }

    /// Returns whether maintenance failed only because the log is offline, or was deleted, moved or truncated meanwhile.
    pub fn was_interrupted(&self, error: &Error) -> bool {
        matches!(
            error,
            Error::LogOffline { .. } | Error::LogClosed { .. } | Error::NotLeader { .. }
        ) || !self.is_online()
    }

    /// Creates the file of an empty segment. If all records were deleted, only the file name preserves the log end
    /// offset across a crash.
    pub(super) fn make_file(&self, segment: &Segment) -> io::Result<()> {
        let fs = &self.dir.files.fs;
        fs.open(&segment.path("log"), OpenMode::Create)?;
        fs.sync_dir(&self.path)
    }

    /// Returns a closed segment's largest timestamp, or its file's modification time if its records have no timestamps.
    fn newest_ms(&self, segment: &Arc<Segment>, size_bytes: u64, config: &LogConfig) -> Result<Option<i64>> {
        let files = &self.dir.files;
        let max = segment
            .max_timestamp(files, size_bytes, config.index_interval_bytes)
            .map_err(Error::storage("reading the age of a segment"))?;
        if max.timestamp >= 0 {
            return Ok(Some(max.timestamp));
        }
        Ok(self.modified_ms(segment))
    }

    /// Returns a segment's modification time. If the file system has none, returns `None` and the segment is retained.
    fn modified_ms(&self, segment: &Segment) -> Option<i64> {
        self.dir.files.fs.modified_ms(&segment.path("log")).ok()
    }

    /// Returns the offset below which the log is compacted, or `None` if it never was. Non-blocking.
    pub fn clean_offset(&self) -> Option<i64> {
        lock(&self.state).log.io.cell.clean_offset()
    }

    /// Sets the clean offset after a round of cleaning. The next checkpoint persists it.
    pub(crate) fn set_clean_offset(&self, offset: i64) {
        let mut state = lock(&self.state);
        state.will_modify();
        state.log.io.cell.set_clean_offset(offset);
    }

    /// Returns the dirty range if the topic is compacted. Blocking.
    pub(crate) fn assess_cleaning(&self, wall_ms: i64) -> Result<Option<CleanCandidate>> {
        let checkpoint = self.clean_offset();
        let (closed, log_start_offset, log_end_offset, active_offset, mut limit) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            let log = &state.log;
            let active_offset = log.active.base_offset();
            // Compact only below the recovery point: above it, recovery would treat an offset gap as data loss.
            let limit = state
                .last_stable_offset()
                .min(log.io.cell.recovery_point())
                .min(state.compactable_offset())
                .min(active_offset);
            (
                Closed::of(&state),
                log.log_start_offset,
                log.next_offset,
                active_offset,
                limit,
            )
        };
        let config = Arc::clone(&closed.config);
        // Lost records may be tombstones, or may need the tombstones that follow them once they are copied back.
        if !config.cleanup_policy.compact || !self.corrupt_ranges().is_empty() {
            return Ok(None);
        }
        // An out-of-range checkpoint is stale, so the whole log is dirty.
        let first_dirty_offset = checkpoint
            .filter(|offset| (log_start_offset..=log_end_offset).contains(offset))
            .unwrap_or(log_start_offset);
        let dirty = closed.from(first_dirty_offset);
        if config.min_compaction_lag_ms > 0 {
            let newest_allowed_ms = wall_ms.saturating_sub(config.min_compaction_lag_ms);
            for (
                ClosedSegment {
                    segment, size_bytes, ..
                },
                _,
            ) in dirty
            {
                if self
                    .newest_ms(segment, *size_bytes, &config)?
                    .is_none_or(|newest| newest > newest_allowed_ms)
                {
                    limit = limit.min(segment.base_offset());
                    break;
                }
            }
        }
        let limit = limit.max(first_dirty_offset);
        let end_offset = closed
            .from(limit)
            .first()
            .map_or(active_offset, |(closed, _)| closed.segment.base_offset());
        let size_of =
            |segments: &[(ClosedSegment, i64)]| -> u64 { segments.iter().map(|(closed, _)| closed.size_bytes).sum() };
        let below = |offset: i64| -> &[(ClosedSegment, i64)] {
            &closed.segments[..closed
                .segments
                .partition_point(|(closed, _)| closed.segment.base_offset() < offset)]
        };
        let dirty_count = below(end_offset)
            .len()
            .saturating_sub(closed.segments.len() - dirty.len());
        let dirty_bytes = size_of(&dirty[..dirty_count]);
        let total_bytes = size_of(below(first_dirty_offset)) + dirty_bytes;
        if total_bytes == 0 {
            return Ok(None);
        }
        #[allow(clippy::cast_precision_loss)] // precision loss is harmless in a ratio
        let dirty_ratio = dirty_bytes as f64 / total_bytes as f64;
        let is_due = dirty_bytes > 0
            && (dirty_ratio > config.min_cleanable_dirty_ratio
                || self
                    .max_lag_is_over(dirty, &config, wall_ms)
                    .map_err(Error::storage("reading the age of a batch"))?);
        Ok(Some(CleanCandidate {
            first_dirty_offset,
            end_offset,
            dirty_bytes,
            dirty_ratio,
            is_due,
        }))
    }

    /// Returns whether the first batch of any dirty segment is older than `max.compaction.lag.ms`.
    fn max_lag_is_over(&self, dirty: &[(ClosedSegment, i64)], config: &LogConfig, wall_ms: i64) -> io::Result<bool> {
        if config.max_compaction_lag_ms == i64::MAX {
            return Ok(false);
        }
        let clean_until_ms = wall_ms.saturating_sub(config.max_compaction_lag_ms.max(0));
        for (
            ClosedSegment {
                segment, size_bytes, ..
            },
            _,
        ) in dirty
        {
            let file = segment.file(&self.dir.files, false)?;
            let first = Walk::new(&*file, 0, *size_bytes)
                .next_header()?
                .map(|(_, header)| header.max_timestamp());
            if first.is_some_and(|first_ms| first_ms > 0 && first_ms < clean_until_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Collects the input for a round of cleaning. Blocking.
    pub(crate) fn plan_cleaning(&self, candidate: &CleanCandidate, wall_ms: i64) -> Result<CleanPlan> {
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let io = Arc::clone(&lock(&self.state).log.io);
        // The indexes of the newest closed segment may still be in the writer's queue.
        self.dir.wait_written(&io);
        self.dir
            .release_journal_below(&self.topic_partition, candidate.end_offset)?;
        let is_durable = io.cell.recovery_point() >= candidate.end_offset;
        // Persist the recovery point, so that startup accepts the gaps that cleaning leaves below it.
        self.dir.write_checkpoints()?;
        let (segments, producers, config, aborted_in, mut aborted) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            let log = &state.log;
            let producers: HashMap<i64, LastRecord> = log
                .producers
                .iter()
                .map(|(producer_id, entry)| {
                    let last_offset = Some(entry.last_offset()).filter(|offset| *offset >= 0);
                    (
                        producer_id,
                        LastRecord {
                            last_offset,
                            epoch: entry.epoch,
                        },
                    )
                })
                .collect();
            let segments: Vec<SourceSegment> = log
                .closed
                .iter()
                .filter(|closed| closed.segment.base_offset() < candidate.end_offset)
                .map(|closed| SourceSegment {
                    segment: Arc::clone(&closed.segment),
                    size_bytes: closed.size_bytes,
                })
                .collect();
            // A transaction in these segments may have ended in any later segment.
            let aborted_in: Vec<Arc<Segment>> = log
                .closed
                .iter()
                .filter(|closed| closed.has_aborted)
                .map(|closed| &closed.segment)
                .chain((log.active.aborted.dropped_len() > 0).then_some(&log.active.segment))
                .cloned()
                .collect();
            let rows: Vec<AbortedTxnRow> = log.active.aborted.in_memory().iter().collect();
            let next = log
                .closed
                .get(segments.len())
                .map_or(&log.active.segment, |closed| &closed.segment);
            let ends_there = next.base_offset() == candidate.end_offset;
            // If the log was truncated in the meantime, there is nothing to clean in this round.
            let is_intact = io.cell.corrupt_ranges().is_empty();
            let segments = if ends_there && is_durable && is_intact {
                segments
            } else {
                Vec::new()
            };
            (segments, producers, Arc::clone(&log.config), aborted_in, rows)
        };
        for segment in aborted_in {
            let rows = segment
                .aborted_rows(&self.dir.files)
                .map_err(Error::storage("reading a transaction index"))?;
            aborted.extend(rows);
        }
        aborted.retain(|row| row.first_offset < candidate.end_offset);
        let uploaded_offset = lock(&self.state).uploaded_offset();
        Ok(CleanPlan {
            dir: Arc::clone(&self.path),
            name: self.topic_partition.to_string(),
            segments,
            first_dirty_offset: candidate.first_dirty_offset,
            end_offset: candidate.end_offset,
            compacted_by_all: self.compacted_by_all().min(uploaded_offset),
            aborted,
            producers,
            config,
            wall_ms,
        })
    }

    /// Replaces the source segments with the cleaned one. If they were deleted or truncated in the meantime, discards
    /// the cleaned segment and returns `false`. Blocking.
    pub(crate) fn swap_in(&self, group: CleanedGroup) -> Result<bool> {
        let failed = |source| Error::Storage {
            doing: "swapping in a cleaned segment",
            source,
        };
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let files = &self.dir.files;
        self.record_replacing(group.base_offset..group.end_offset);
        let recorded = self.dir.inventory.write_manifest_of(Some(&self.topic_partition));
        let new = match recorded.map_err(io::Error::other).and_then(|()| group.begin(files)) {
            Ok(new) => new,
            Err(error) => {
                group.undo(files).map_err(failed)?;
                self.record_replacing(0..0);
                return Err(failed(error));
            }
        };
        let is_replaced = {
            let mut state = lock(&self.state);
            state.status == Status::Online && state.replace(&group, &new)
        };
        if !is_replaced {
            group.undo(files).map_err(failed)?;
            self.record_replacing(0..0);
            return Ok(false);
        }
        *lock(&self.unfinished_swap) = Some(Box::new(UnfinishedSwap { group, new }));
        self.finish_swap()?;
        Ok(true)
    }

    /// Completes a segment swap that an error interrupted. Until the swap is complete, the new segment is read under
    /// its temporary file names, and no file of the log is removed.
    pub(super) fn finish_swap(&self) -> Result<()> {
        let mut unfinished = lock(&self.unfinished_swap);
        if let Some(swap) = &mut *unfinished {
            let finished = swap.group.finish(&self.dir.files, &swap.new);
            finished.map_err(Error::storage("swapping in a cleaned segment"))?;
            *unfinished = None;
            lock(&self.state).log.is_swapping = false;
            self.record_replacing(0..0);
            self.dir.queue.record_soon(&self.topic_partition);
        }
        Ok(())
    }

    /// Sets the offsets whose segments may be either the old or the cleaned ones after a crash.
    fn record_replacing(&self, offsets: Range<i64>) {
        let mut state = lock(&self.state);
        if state.status == Status::Closed {
            return;
        }
        let end_offset = offsets.end.min(state.log.next_offset);
        state
            .log
            .io
            .cell
            .update_contents(self.topic_id, |contents| contents.allow_gaps_below(end_offset));
        state.log.replacing = offsets;
        state.log.record_contents();
    }
}

impl State {
    /// Replaces the source segments in memory. Returns `false` if any of them is missing.
    fn replace(&mut self, group: &CleanedGroup, new: &Arc<Segment>) -> bool {
        let closed = &mut self.log.closed;
        let Some(first) = closed
            .iter()
            .position(|closed| Arc::ptr_eq(&closed.segment, &group.sources[0]))
        else {
            return false;
        };
        let range = first..first + group.sources.len();
        let is_same = closed.get(range.clone()).is_some_and(|closed| {
            closed
                .iter()
                .zip(&group.sources)
                .all(|(closed, source)| Arc::ptr_eq(&closed.segment, source))
        });
        if !is_same {
            return false;
        }
        let replacement = ClosedSegment {
            segment: Arc::clone(new),
            size_bytes: group.size_bytes,
            has_aborted: group.has_aborted,
            aborted_digest: group.aborted_digest,
            unsettled: None,
        };
        closed.splice(range, [replacement]);
        let next_offset = closed
            .get(first + 1)
            .map_or(self.log.active.base_offset(), |closed| closed.segment.base_offset());
        // A position at the end of the replaced range moves to the start of the next segment.
        for position in [&mut self.high_watermark, &mut self.log.visible] {
            if (group.base_offset..next_offset).contains(&position.segment) {
                *position = LogPosition {
                    segment: next_offset,
                    position: 0,
                    ..*position
                };
            }
        }
        self.log.is_swapping = true;
        true
    }
}
