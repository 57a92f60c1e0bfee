//! Corruption in an open log: finding it, reporting it, and filling the lost offsets with a copy.
//!
//! Code that meets invalid bytes only casts doubt on their segment. The log is then paused and recovered with that doubt,
//! so that corruption has the same outcome as if startup had found it. See docs/decisions/corruption.md.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::error::{Error, Result};
use ottla_log::integrity::{Fault, SegmentScan};
use ottla_log::log::Log;
use ottla_log::log_dir::Outcome;
use ottla_log::manifest::CorruptRange;
use ottla_log::recovery::Doubt;
use ottla_log::remote::Chunk;
use ottla_log::salvage::Patch;
use ottla_log::segment::Segment;
use ottla_log::unreadable::is_unreadable;
use ottla_log::writer::LogIo;

use super::changes::lock;
use super::{Partition, State, Status};

/// Returns the number of the segment with this base offset, as `Log::extent` takes it.
fn number_of(log: &Log, base_offset: i64) -> Option<usize> {
    let number = log.segment_number(base_offset);
    (log.extent(number).segment.base_offset() == base_offset).then_some(number)
}

/// Where the batches for corrupt offsets come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    Replica,
    /// They only stand in for the lost ones.
    AcceptedLoss,
}

impl State {
    fn has_replicas(&self) -> bool {
        !self.leader.is_leader || self.followers.is_some()
    }
}

impl Partition {
    /// Returns the offsets whose records this replica has lost, in ascending order. Non-blocking.
    pub fn corrupt_ranges(&self) -> Vec<CorruptRange> {
        lock(&self.state).log.io.cell.corrupt_ranges()
    }

    /// Returns the offsets that were below the recorded high watermark, but were not synced and did not survive until
    /// this startup. More may have been lost after them. Non-blocking.
    pub fn lost_range(&self) -> Option<Range<i64>> {
        lock(&self.state).lost_range.as_deref().cloned()
    }

    /// Fails if any of `offsets` is corrupt.
    pub(super) fn check_intact(&self, state: &State, offsets: Range<i64>) -> Result<()> {
        let ranges = state.log.io.cell.corrupt_ranges();
        match ranges.into_iter().find(|range| range.within(offsets.clone()).is_some()) {
            None => Ok(()),
            Some(range) => Err(Error::CorruptRecords {
                topic_partition: self.topic_partition.clone(),
                first_offset: range.first_offset,
                last_offset: range.end_offset - 1,
                reason: range.reason,
                has_replicas: state.has_replicas(),
            }),
        }
    }

    /// Returns the offset before which a read from `offset` must stop. Fails if `offset` itself is corrupt.
    pub(super) fn next_corrupt_offset(&self, state: &State, offset: i64) -> Result<i64> {
        let contents = state.log.io.cell.contents();
        let Some(range) = contents
            .as_ref()
            .and_then(|contents| contents.corrupt_from(offset).first())
        else {
            return Ok(i64::MAX);
        };
        self.check_intact(state, offset..offset + 1)?;
        Ok(range.first_offset)
    }

    /// Verifies the segment that holds `offset`, and salvages it if it is corrupt. Returns whether it was. Blocking.
    ///
    /// # Errors
    /// `Storage`, `NoSpace`, `NotLeader` while the log is paused, `LogOffline`, `LogClosed`.
    pub fn verify(&self, offset: i64) -> Result<bool> {
        let (segment, _) = self.segment_at(offset)?;
        let scanned = self
            .begin_scan(&segment)
            .and_then(|scan| scan.map_or(Ok(true), |mut scan| scan.step(u64::MAX)));
        scanned.map_or_else(|error| self.salvage_after(&segment, error), |_| Ok(false))
    }

    /// Like `verify`, for the segments with `offsets` that have not been verified since they were found on the disk.
    pub(crate) fn verify_unverified(&self, offsets: Range<i64>) -> Result<bool> {
        let (mut offset, mut has_found) = (Some(offsets.start), false);
        while let Some(from) = offset.filter(|offset| *offset < offsets.end) {
            let (segment, next_base_offset) = self.segment_at(from)?;
            if segment.needs_scan() {
                has_found |= self.verify(from)?;
            }
            offset = next_base_offset;
        }
        Ok(has_found)
    }

    /// Returns the segment that would hold `offset`, and the base offset of the one after it.
    pub(crate) fn segment_at(&self, offset: i64) -> Result<(Arc<Segment>, Option<i64>)> {
        let state = lock(&self.state);
        self.check_online(&state)?;
        let log = &state.log;
        let number = log.segment_number(offset);
        let next = (number < log.closed.len()).then(|| log.extent(number + 1).segment.base_offset());
        Ok((log.extent(number).segment, next))
    }

    /// Opens a segment for verification. Returns `None` if it has no bytes, or is no longer a part of the log.
    pub(crate) fn begin_scan(&self, segment: &Arc<Segment>) -> io::Result<Option<SegmentScan>> {
        let found = {
            let log = &lock(&self.state).log;
            number_of(log, segment.base_offset()).map(|number| (log.extent(number), log.indexed(number)))
        };
        found
            .filter(|(extent, _)| Arc::ptr_eq(&extent.segment, segment) && extent.size_bytes > 0)
            .map(|(extent, indexed)| SegmentScan::begin(&self.dir.files, extent, indexed))
            .transpose()
    }

    /// Like `Fault::suspect`. Unreadable bytes count as corrupt too, if another replica can replace them. Otherwise
    /// the segment stays as it is, because the error may pass.
    pub(super) fn suspect(&self, error: &io::Error, base_offset: i64) -> Option<i64> {
        if is_unreadable(error) && lock(&self.state).has_replicas() {
            return Some(base_offset);
        }
        Fault::suspect(error, base_offset)
    }

    /// Like `recheck_after`, but an error that says nothing about the content of the files is returned.
    pub(crate) fn salvage_after(&self, segment: &Arc<Segment>, error: io::Error) -> Result<bool> {
        match self.suspect(&error, segment.base_offset()) {
            Some(_) => self.recheck_after(segment, &error),
            None => Err(Error::storage("verifying a segment")(error)),
        }
    }

    /// Salvages the segment that is at fault for an error in reading `segment`. Returns `false` if the error has another
    /// cause, such as that retention or the cleaner has removed the segment. Blocking.
    pub(super) fn recheck_after(&self, segment: &Arc<Segment>, error: &io::Error) -> Result<bool> {
        let Some(base_offset) = self.suspect(error, segment.base_offset()) else {
            return Ok(false);
        };
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let (extent, wall_ms, is_diskless) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            let number = number_of(&state.log, base_offset);
            (
                number.map(|number| state.log.extent(number)),
                state.wall_ms,
                state.is_diskless(),
            )
        };
        let Some(extent) = extent else { return Ok(false) };
        let is_current = if base_offset == segment.base_offset() {
            Arc::ptr_eq(&extent.segment, segment)
        } else {
            // The fault is in the transaction index of a later segment, which the cleaner may have replaced meanwhile.
            self.begin_scan(&extent.segment).is_err()
        };
        // A segment has no file until its first append is written.
        if !is_current || (extent.size_bytes == 0 && error.kind() == io::ErrorKind::NotFound) {
            return Ok(false);
        }
        let name = &self.topic_partition;
        if is_diskless {
            // Recovery discards the cache, and the records are read from the bucket.
            self.take_offline(&format!("its cache is corrupt: {error}"));
            return self.check_online(&lock(&self.state)).map(|()| true);
        }
        // Until there is space for the sound batches, an only replica stays online, and each read verifies its result.
        extent.segment.set_unverified(extent.size_bytes);
        if let Err(no_space) = self.check_space(extent.size_bytes) {
            let has_replicas = lock(&self.state).has_replicas();
            if has_replicas {
                self.take_offline(&format!("there is no space to salvage a corrupt segment: {error}"));
            }
            return Err(no_space);
        }
        self.dir.warn(&format!(
            "{name}: the segment at offset {base_offset} is checked: {error}"
        ));
        self.rewrite(wall_ms, |_| Ok(Doubt::Segment(base_offset)))?;
        Ok(true)
    }

    fn check_space(&self, size_bytes: u64) -> Result<()> {
        let available_bytes = self.dir.files.fs.available_bytes(self.dir.path());
        if available_bytes.map_err(Error::storage("rewriting a segment"))? > size_bytes {
            return Ok(());
        }
        Err(Error::NoSpace {
            dir: self.dir.path().display().to_string(),
            topic_partition: self.topic_partition.clone(),
        })
    }

    /// Puts whole batches from another replica in the place of corrupt `offsets`. Offsets without a batch stay absent
    /// for good. Returns `false` if the offsets are not corrupt. Blocking.
    ///
    /// # Errors
    /// `CorruptBatch` if the batches are invalid, out of order or of other leader epochs; nothing has changed then.
    /// `Storage`, `NoSpace`, `NotLeader` while the log is paused, `LogOffline`, `LogClosed`.
    pub fn fill(&self, offsets: Range<i64>, batches: &[u8], wall_ms: i64) -> Result<bool> {
        self.fill_from(Source::Replica, offsets, batches, wall_ms)
    }

    pub(super) fn fill_from(&self, source: Source, offsets: Range<i64>, batches: &[u8], wall_ms: i64) -> Result<bool> {
        // The sound batches around the range are copied by their headers.
        self.verify_unverified(offsets.clone())?;
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let (cell, segment_bytes, is_near_end) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            let log = &state.log;
            let is_near_end = log.segment_number(offsets.end) + 1 >= log.closed.len();
            (
                Arc::clone(&log.io.cell),
                log.extent(log.segment_number(offsets.start)).size_bytes,
                is_near_end,
            )
        };
        let is_corrupt = |range: &CorruptRange| range.first_offset <= offsets.start && offsets.end <= range.end_offset;
        if offsets.is_empty() || !cell.corrupt_ranges().iter().any(is_corrupt) {
            return Ok(false);
        }
        let invalid = |reason: String| Error::CorruptBatch {
            file: format!("the copy of {} from offset {}", self.topic_partition, offsets.start),
            position: 0,
            reason,
        };
        let copy = Chunk::index(Bytes::copy_from_slice(batches)).map_err(invalid)?;
        let patch = Patch::verify(&copy, batches.len() as u64, offsets.clone(), &cell.rules());
        let patch = patch.map_err(|error| invalid(error.to_string()))?;
        if !batches.is_empty() {
            self.check_space(segment_bytes + batches.len() as u64)?;
        }
        // Sequence numbers matter only near the end of the log, which spares most repairs a replay of all that follows.
        let may_change_producers = patch.has_transactions || (is_near_end && !batches.is_empty());
        // After an accepted loss, the snapshots are all that remembers the lost commit markers.
        let needs_replay = may_change_producers && source == Source::Replica;
        self.rewrite(wall_ms, |io| {
            // Until the last step, a crash leaves the range corrupt, and the segments with either size.
            io.cell.update_contents(self.topic_id, |contents| {
                contents.remove_segments(offsets.start..if needs_replay { i64::MAX } else { offsets.end });
                if patch.has_gaps {
                    contents.allow_gaps_below(offsets.end);
                }
            });
            if io.cell.clean_offset().is_some_and(|offset| offset > offsets.start) {
                io.cell.set_clean_offset(offsets.start);
            }
            self.dir.write_checkpoints()?;
            let files = &self.dir.files;
            let apply = || {
                patch.apply(files, &self.path)?;
                if needs_replay {
                    patch.remove_later_snapshots(files, &self.path)
                } else {
                    Ok(())
                }
            };
            apply().map_err(Error::storage("repairing a segment"))?;
            io.cell
                .update_contents(self.topic_id, |contents| contents.remove_corrupt(offsets.clone()));
            Ok(if needs_replay {
                Doubt::ProducersFrom(offsets.start)
            } else {
                Doubt::None
            })
        })?;
        if source == Source::Replica
            && let Err(error) = patch.remove_originals(&self.dir.files, &self.path, &cell.corrupt_ranges())
        {
            let name = &self.topic_partition;
            self.dir
                .warn(&format!("{name}: the original of a repaired segment stays: {error}"));
        }
        Ok(true)
    }

    /// Pauses the log, syncs it, lets `change` work on its files, and loads it again. The caller holds `maintenance`.
    fn rewrite(&self, wall_ms: i64, change: impl FnOnce(&LogIo) -> Result<Doubt>) -> Result<()> {
        let (io, config, log_start_offset, end_offset, generation) = {
            let mut state = lock(&self.state);
            self.check_online(&state)?;
            state.status = Status::Truncating;
            let log = &mut state.log;
            log.flush_for_close();
            log.request_sync();
            (
                Arc::clone(&log.io),
                Arc::clone(&log.config),
                log.log_start_offset,
                log.next_offset,
                log.generation,
            )
        };
        self.dir.wait_written(&io);
        self.catch_up_with_writer();
        self.change_files(|| {
            if io.failed_generation().is_some_and(|failed| failed >= generation) {
                return Err(Error::storage("rewriting a segment")(io::Error::other(
                    "the log's last writes failed",
                )));
            }
            // No part of the log can now pass for a torn write.
            io.cell.advance_synced_offset(end_offset);
            io.on_truncate();
            let doubt = change(&io)?;
            self.reload_with(doubt, &io, &config, log_start_offset, wall_ms)?;
            self.dir.inventory.write_manifest_of(Some(&self.topic_partition))
        })?;
        // Requests that wait for this partition, and a coordinator, learn that it was reloaded.
        lock(&self.state).log.post(Outcome::Replicated);
        Ok(())
    }
}
