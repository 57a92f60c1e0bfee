//! The records that leave for the bucket: uploads, and the write-ahead objects of a diskless partition.

use std::ops::Range;
use std::sync::Arc;

use ottla_log::error::{Error, Result};
use ottla_log::log_dir::Outcome;
use ottla_log::producer_state::ProducerState;
use ottla_log::remote::{Compaction, FileRange, Upload, whole_batches};
use ottla_log::walk::Reach;
use ottla_record::types::Isolation;

use crate::partition::Partition;
use crate::partition::changes::lock;
use crate::partition::read::Planned;

/// Maximum number of segment files that one upload keeps open.
const SEGMENTS_MAX: usize = 64;

/// The result of `Partition::stage`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Staged {
    /// There are no new batches, or the partition was held.
    Nothing,
    /// The next batch needs a buffer of up to this many bytes.
    TooLarge(usize),
    /// The buffer begins with the batches of these offsets, which have this many bytes.
    Batches(Range<i64>, usize),
}

impl Partition {
    /// Returns the file ranges of the written records from `offsets.start` on, whatever the partition's role. They end
    /// with the segment that reaches `offsets.end`, at about `max_bytes`, or at `SEGMENTS_MAX` segments.
    fn local_ranges(&self, offsets: Range<i64>, max_bytes: usize) -> Result<Vec<FileRange>> {
        let (mut ranges, mut from) = (Vec::new(), Some(offsets.start));
        let mut left_bytes = max_bytes;
        while let Some(offset) = from.filter(|offset| *offset < offsets.end && ranges.len() < SEGMENTS_MAX) {
            let planned = {
                let state = lock(&self.state);
                self.check_online(&state)?;
                self.plan(&state, offset, offset, left_bytes, Isolation::LogEnd, -1)?
            };
            let Planned::Read(plan) = planned else { break };
            let (bound, segment) = (plan.bound, Arc::clone(&plan.segment));
            from = plan.next_base_offset;
            let read = self.execute(Reach::Disk, *plan, offset, left_bytes, true);
            let read = read.map_err(|source| {
                let rechecked = self.recheck_after(&segment, &source);
                rechecked
                    .err()
                    .unwrap_or(Error::storage("reading records for the bucket")(source))
            })?;
            for slice in read.map(|read| read.slices).unwrap_or_default() {
                let range = slice.position..slice.position + slice.len as u64;
                left_bytes = left_bytes.saturating_sub(slice.len);
                from = from.filter(|_| range.end == bound && left_bytes > 0);
                ranges.push((slice.file, range));
            }
        }
        Ok(ranges)
    }

    /// Returns whether a local batch has one of these offsets. Blocking.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `MovedToBucket`, `Storage`, `LogOffline`, `LogClosed`.
    pub fn has_batch_in(&self, offsets: Range<i64>) -> Result<bool> {
        let (io, local_start_offset) = {
            let log = &lock(&self.state).log;
            (Arc::clone(&log.io), log.log_start_offset)
        };
        self.dir.wait_written(&io);
        let ranges = self.local_ranges(offsets.start.max(local_start_offset)..offsets.end, 1)?;
        let (Some((file, range)), mut base_offset) = (ranges.first(), [0; 8]) else {
            return Ok(false);
        };
        let read = file.read_exact_at(&mut base_offset, range.start);
        read.map_err(Error::storage("comparing the log with the bucket"))?;
        Ok(i64::from_be_bytes(base_offset) < offsets.end)
    }

    /// Prepares the upload of `offsets`, which must be committed, or of their first part if they span many segments.
    /// `producers` is the state before them. Blocking.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `MovedToBucket`, `Storage`, `LogOffline`, `LogClosed`.
    pub fn upload(&self, offsets: Range<i64>, producers: ProducerState) -> Result<Upload> {
        let ranges = self.local_ranges(offsets.clone(), usize::MAX >> 1)?;
        Ok(Upload::new(ranges, offsets, producers))
    }

    /// Encodes the producers of an upload. A leader omits those that it has expired. Non-blocking.
    pub fn encode_producers(&self, producers: &ProducerState) -> Vec<u8> {
        let state = lock(&self.state);
        let is_complete = state.leader.is_leader && !state.is_held();
        producers.encode_portable(|producer_id| !is_complete || state.log.producers.get(producer_id).is_some())
    }

    /// Prepares a round of compaction of the bucket's objects. Non-blocking.
    pub fn compaction(&self, token: u128) -> Compaction {
        let name = self.topic_partition.to_string();
        Compaction::new(Arc::clone(&self.dir), name, self.config(), token)
    }

    /// Reads the next batches for a write-ahead object into `buffer`, which must not be empty, unless the partition was
    /// held since `term`. Call it from one thread at a time. Blocking.
    ///
    /// # Errors
    /// `Storage`, `LogOffline`, `LogClosed`.
    pub fn stage(&self, term: u64, buffer: &mut [u8]) -> Result<Staged> {
        let staged_offset = {
            let state = lock(&self.state);
            let remote = state.remote.as_ref().filter(|remote| remote.term == term);
            remote.map(|remote| remote.staged_offset)
        };
        let Some(offset) = staged_offset else {
            return Ok(Staged::Nothing);
        };
        let (mut filled, mut found_bytes) = (0, 0);
        for (file, range) in self.local_ranges(offset..i64::MAX, buffer.len())? {
            found_bytes += (range.end - range.start) as usize;
            let until = found_bytes.min(buffer.len());
            let read = file.read_exact_at(&mut buffer[filled..until], range.start);
            read.map_err(Error::storage("reading records for the bucket"))?;
            filled = until;
        }
        let Some((last_offset, end)) = whole_batches(&buffer[..filled]).last() else {
            return Ok(if found_bytes > filled {
                Staged::TooLarge(found_bytes)
            } else {
                Staged::Nothing
            });
        };
        let mut state = lock(&self.state);
        let Some(remote) = state.remote.as_mut().filter(|remote| remote.term == term) else {
            return Ok(Staged::Nothing);
        };
        remote.staged_offset = last_offset + 1;
        state.announce();
        Ok(Staged::Batches(offset..last_offset + 1, end))
    }

    /// Lets the high watermark of a backed-up partition advance to `offset`, if it is still led in `leader_epoch`.
    /// Non-blocking.
    pub fn confirm_backed_up(&self, leader_epoch: i32, offset: i64) {
        let mut state = lock(&self.state);
        let is_leading = state.leader.is_leader && state.leader.epoch == leader_epoch && !state.is_diskless();
        if let Some(remote) = state.remote.as_mut().filter(|_| is_leading) {
            remote.stored_offset = remote.stored_offset.max(offset);
            state.advance_high_watermark();
            state.log.post(Outcome::Replicated);
        }
    }

    /// Lets the high watermark advance to `offset`, unless the partition was held since `term`. Non-blocking.
    pub fn confirm_stored(&self, term: u64, offset: i64) {
        let mut state = lock(&self.state);
        if let Some(remote) = state.remote.as_mut().filter(|remote| remote.term == term) {
            remote.stored_offset = remote.stored_offset.max(offset);
            state.advance_high_watermark();
            state.log.post(Outcome::Replicated);
        }
    }
}
