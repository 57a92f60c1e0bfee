//! Reads: finding the file range that holds the records from a given offset.
//!
//! A read is planned under the lock from in-memory state. The files (an index, a few batch headers) are then read
//! without the lock. A read at the end of the log needs no file access, except for the records themselves.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use ottla_log::error::{Error, Result};
use ottla_log::fs::LogFile;
use ottla_log::index::IndexTail;
use ottla_log::integrity::Extent;
use ottla_log::log::Log;
use ottla_log::segment::{Files, Segment, find_indexed_offset, find_offset};
use ottla_log::txn_index::AbortedTxnRow;
use ottla_log::walk::{Reach, Walk, WalkError};
use ottla_record::types::Isolation;

use super::changes::lock;
use super::{AbortedTxn, EpochEndOffset, FileSlice, Partition, ReadResult, State};

/// Maximum attempts of a read. It is planned again if a segment is removed between planning and reading.
pub(super) const ATTEMPTS_MAX: usize = 8;

/// What is known about a batch's byte position in its segment file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    /// Exactly at this position.
    At(u64),
    /// At or after this position.
    From(u64),
    /// Must be looked up in the index file.
    InIndex,
}

/// Which bytes a read verifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verify {
    /// Those that were not written or verified since startup, and all for a follower that is catching up. That follower
    /// could not tell a wrong base offset from a gap. One that is in sync reads what has just been written.
    AsNeeded,
    Always,
}

/// A snapshot of the partition state that a read needs.
pub(super) struct Plan {
    pub segment: Arc<Segment>,
    /// The readable part of the segment, against which unverified bytes are checked.
    extent: Extent,
    /// Whether to check the bytes even if they were verified before.
    must_verify: bool,
    start: Place,
    size_bytes: u64,
    /// The offset after the last readable record in the segment.
    end_offset: i64,
    /// Number of readable bytes in the segment.
    pub bound: u64,
    /// The first offset that the reader may not see, if it is in this segment and its file position is unknown.
    limit: Option<i64>,
    /// The position of a batch boundary at or before the point where the read reaches its size limit.
    trim: Option<u64>,
    /// The offset to continue from if the segment has nothing at or above the requested offset.
    pub next_base_offset: Option<i64>,
    /// If the segment's index is not fully written, the number of entries known to be in its file.
    in_file: Option<usize>,
    index_interval_bytes: u32,
    aborted: Option<AbortedPlan>,
    head: ReadResult,
}

/// The transaction index entries that may overlap a read, in files and in memory.
pub(super) struct AbortedPlan {
    /// Each segment with the digest of its rows, if the file is complete.
    segments: Vec<(Arc<Segment>, Option<u32>)>,
    rows: Vec<AbortedTxnRow>,
    /// The end offset of the records visible to the read.
    end_offset: i64,
}

impl AbortedPlan {
    /// Collects the index sources for transactions that end at or after `offset`. They come from segment `number` and
    /// all later segments, because a transaction's marker may be in any segment after its records.
    pub(super) fn from(log: &Log, number: usize, offset: i64, end_offset: i64) -> Self {
        let (mut segments, mut rows) = (Vec::new(), Vec::new());
        let mut in_memory = |segment: &Arc<Segment>, aborted: &IndexTail<AbortedTxnRow>| {
            let kept = aborted.in_memory();
            // Index rows are ordered by the last offset of their transactions.
            let is_past_dropped = kept.get(0).is_some_and(|first| first.last_offset <= offset);
            if aborted.dropped_len() > 0 && !is_past_dropped {
                segments.push((Arc::clone(segment), None));
            }
            rows.extend(kept.iter().filter(|row| row.last_offset >= offset));
        };
        let mut in_files = Vec::new();
        for closed in &log.closed[number..] {
            match &closed.unsettled {
                Some(unsettled) => in_memory(&closed.segment, &unsettled.aborted),
                None if closed.has_aborted => in_files.push((Arc::clone(&closed.segment), Some(closed.aborted_digest))),
                None => {}
            }
        }
        in_memory(&log.active.segment, &log.active.aborted);
        in_files.append(&mut segments);
        Self {
            segments: in_files,
            rows,
            end_offset,
        }
    }

    fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.rows.is_empty()
    }

    /// Returns the aborted transactions that overlap `offset..end_offset`, sorted by first offset (Kafka:
    /// `TransactionIndex.collectAbortedTxns`).
    ///
    /// Transactions that start after that range are omitted. Otherwise a lagging consumer would receive every aborted
    /// transaction up to the end of the log.
    pub(super) fn collect(
        &self,
        reach: Reach,
        files: &Files,
        offset: i64,
        end_offset: i64,
    ) -> io::Result<Vec<AbortedTxn>> {
        let mut found = Vec::new();
        // Collects a row that overlaps the range. Returns `true` once no later row can overlap the range.
        let mut take = |row: &AbortedTxnRow| {
            if row.last_offset >= offset && row.first_offset < end_offset {
                found.push(AbortedTxn {
                    producer_id: row.producer_id,
                    first_offset: row.first_offset,
                });
            }
            row.last_stable_offset >= end_offset
        };
        let mut is_complete = false;
        for (segment, digest) in &self.segments {
            if is_complete {
                break;
            }
            if reach == Reach::Memory {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let rows = match digest {
                Some(digest) => segment.verified_aborted_rows(files, *digest)?,
                None => segment.aborted_rows(files)?,
            };
            is_complete = rows.iter().any(&mut take);
        }
        if !is_complete {
            // The remaining rows, including those of the active segment, are in memory.
            let _ = self.rows.iter().any(&mut take);
        }
        found.sort_unstable_by_key(|txn| (txn.first_offset, txn.producer_id));
        found.dedup();
        Ok(found)
    }
}

/// The result of planning a read.
pub(super) enum Planned {
    /// The records are below the local start.
    Remote(ReadResult),
    Nothing(ReadResult),
    Read(Box<Plan>),
}

impl Partition {
    /// Reads up to `max_bytes` of records from `offset` that are visible under `isolation`. With `min_one`, the first
    /// batch is returned whole even if it is larger (KIP-74). Non-blocking if the index and the position are in memory;
    /// otherwise it does a few small file reads.
    ///
    /// `current_leader_epoch` and `last_fetched_epoch` are -1 if unknown. A follower also serves reads, up to its high
    /// watermark.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `FencedLeaderEpoch`, `UnknownLeaderEpoch`, `NotLeader`, `LogOffline`, `CorruptRecords`,
    /// `Storage`.
    pub fn read(
        &self,
        offset: i64,
        max_bytes: usize,
        isolation: Isolation,
        min_one: bool,
        current_leader_epoch: i32,
        last_fetched_epoch: i32,
    ) -> Result<ReadResult> {
        let limits = (max_bytes, isolation, min_one);
        self.read_within(
            (Reach::Disk, Verify::AsNeeded),
            offset,
            limits,
            current_leader_epoch,
            last_fetched_epoch,
        )
    }

    /// Like `read`, but returns `None` if the read needs the disk. Non-blocking.
    ///
    /// # Errors
    /// See `read`.
    pub fn read_in_memory(
        &self,
        offset: i64,
        max_bytes: usize,
        isolation: Isolation,
        min_one: bool,
        current_leader_epoch: i32,
        last_fetched_epoch: i32,
    ) -> Result<Option<ReadResult>> {
        let limits = (max_bytes, isolation, min_one);
        match self.read_within(
            (Reach::Memory, Verify::AsNeeded),
            offset,
            limits,
            current_leader_epoch,
            last_fetched_epoch,
        ) {
            Err(Error::Storage { source, .. }) if source.kind() == io::ErrorKind::WouldBlock => Ok(None),
            read => read.map(Some),
        }
    }

    pub(super) fn read_within(
        &self,
        (reach, verify): (Reach, Verify),
        offset: i64,
        (max_bytes, isolation, min_one): (usize, Isolation, bool),
        current_leader_epoch: i32,
        last_fetched_epoch: i32,
    ) -> Result<ReadResult> {
        let (mut from, mut attempts) = (offset, 1);
        loop {
            let planned = {
                let state = lock(&self.state);
                self.check_online(&state)?;
                self.check_replica(&state, current_leader_epoch)?;
                let plan_trim = max_bytes;
                self.plan(&state, offset, from, plan_trim, isolation, last_fetched_epoch)?
            };
            let plan = match planned {
                Planned::Nothing(result) => return Ok(result),
                Planned::Read(mut plan) => {
                    let is_catching_up = isolation == Isolation::LogEnd && from < plan.head.high_watermark;
                    plan.must_verify = verify == Verify::Always || is_catching_up;
                    *plan
                }
                Planned::Remote(head) => match self.read_remote(reach, head, from, (max_bytes, isolation, min_one))? {
                    ControlFlow::Break(result) => return Ok(result),
                    ControlFlow::Continue(next) => {
                        from = next;
                        continue;
                    }
                },
            };
            let (next_base_offset, segment) = (plan.next_base_offset, Arc::clone(&plan.segment));
            match self.execute(reach, plan, from, max_bytes, min_one) {
                Ok(Ok(result)) => return Ok(result),
                // This segment has no records at or above the offset, so continue with the next segment.
                Ok(Err(head)) => match next_base_offset {
                    Some(next) => {
                        self.warn_of_gap(from, next);
                        from = next;
                    }
                    None => return Ok(head),
                },
                // Retention or the cleaner has removed the segment, or else it is corrupt. The next plan knows which.
                Err(source) if attempts < ATTEMPTS_MAX && self.suspect(&source, 0).is_some() => {
                    if reach == Reach::Memory {
                        return Err(Error::storage("reading records")(io::ErrorKind::WouldBlock.into()));
                    }
                    attempts += 1;
                    self.recheck_after(&segment, &source)?;
                }
                Err(source) => return Err(Error::storage("reading records")(source)),
            }
        }
    }

    /// Logs a warning about missing offsets between segments, once per gap. Such a gap is in a log that another
    /// program wrote, or that was compacted in the past.
    fn warn_of_gap(&self, from: i64, next_base_offset: i64) {
        let mut state = lock(&self.state);
        if !state.log.config.cleanup_policy.compact
            && state.reported_gap.replace(next_base_offset) != Some(next_base_offset)
        {
            let (topic_partition, last) = (&self.topic_partition, next_base_offset - 1);
            self.dir.warn(&format!(
                "no segment of {topic_partition} holds the offsets {from} to {last}"
            ));
        }
    }

    #[expect(clippy::too_many_lines, reason = "it copies all that a read needs under one lock")]
    pub(super) fn plan(
        &self,
        state: &State,
        offset: i64,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
        last_fetched_epoch: i32,
    ) -> Result<Planned> {
        let log = &state.log;
        let (log_start_offset, log_end_offset) = (state.log_start_offset(), log.next_offset);
        let last_stable_offset = state.last_stable_offset();
        let mut head = ReadResult {
            slices: Vec::new(),
            offset_count: 0,
            high_watermark: state.high_watermark.offset,
            last_stable_offset,
            log_start_offset,
            aborted: (isolation == Isolation::ReadCommitted).then(Vec::new),
            diverging: None,
            from_older_segment: false,
        };
        let out_of_range = || Error::OffsetOutOfRange {
            topic_partition: self.topic_partition.clone(),
            offset,
            log_start_offset,
            log_end_offset,
        };
        let log_start_offset = state.first_readable_offset(isolation);
        if isolation == Isolation::LogEnd && (log_start_offset..log.log_start_offset).contains(&offset) {
            let topic_partition = self.topic_partition.clone();
            return Err(Error::MovedToBucket { topic_partition });
        }
        let has_known_epoch = || log.epochs.end_offset_for(last_fetched_epoch, log_end_offset).is_some();
        let needs_epoch = last_fetched_epoch >= 0 || offset > log_end_offset;
        if isolation == Isolation::LogEnd && needs_epoch && !has_known_epoch() {
            // The follower would truncate to this log's high watermark, and may have the only copy of what it lacks.
            self.check_intact(state, i64::MIN..i64::MAX)?;
        }
        if last_fetched_epoch >= 0 {
            // With an unknown epoch or an offset below the log start offset, divergence cannot be determined.
            let found = match isolation {
                Isolation::LogEnd => log.epochs.end_offset_for(last_fetched_epoch, log_end_offset),
                _ => state.consumer_epoch_end(last_fetched_epoch),
            };
            let (epoch, end_offset) = found.ok_or_else(out_of_range)?;
            if offset < log_start_offset {
                return Err(out_of_range());
            }
            if epoch < last_fetched_epoch || end_offset < offset {
                head.diverging = Some(EpochEndOffset {
                    leader_epoch: epoch,
                    end_offset,
                });
                return Ok(Planned::Nothing(head));
            }
        }
        if offset < log_start_offset || offset > log_end_offset {
            return Err(out_of_range());
        }
        let limit = state.visible_end(isolation);
        if from >= limit {
            return Ok(Planned::Nothing(head));
        }
        if from < log.log_start_offset {
            return Ok(Planned::Remote(head));
        }
        let limit = limit.min(self.next_corrupt_offset(state, from)?);
        let number = log.segment_number(from);
        let end = state.known_end(isolation);
        let end_is_known = limit == end.offset;
        let (segment, size_bytes, next_base_offset) = match log.closed.get(number) {
            Some(closed) => {
                let next = log
                    .closed
                    .get(number + 1)
                    .map_or(&log.active.segment, |next| &next.segment);
                (&closed.segment, closed.size_bytes, Some(next.base_offset()))
            }
            None => (&log.active.segment, u64::from(log.active.size_bytes), None),
        };
        let base_offset = segment.base_offset();
        // Read no further than `end` (such as the high watermark), because later bytes may not be fully written yet.
        let bound = if base_offset == end.segment {
            end.position
        } else {
            size_bytes
        };
        let limit_is_here = next_base_offset.is_none_or(|next| limit < next);
        let start = if from <= base_offset {
            Place::At(0)
        } else {
            place_of(state, number, from)
        };
        let indexes = log.memory_indexes(number);
        let trim = match (start, indexes) {
            (Place::At(position) | Place::From(position), Some((offsets, _))) => offsets
                .in_memory()
                .floor_position(position.saturating_add(max_bytes as u64) as u32),
            _ => None,
        };
        head.from_older_segment = number < log.closed.len() && !limit_is_here;
        let aborted = (isolation == Isolation::ReadCommitted).then(|| AbortedPlan::from(log, number, offset, limit));
        Ok(Planned::Read(Box::new(Plan {
            segment: Arc::clone(segment),
            extent: log.extent(number),
            must_verify: false,
            start,
            size_bytes,
            end_offset: next_base_offset.map_or(limit, |next| next.min(limit)),
            bound,
            limit: (limit_is_here && !end_is_known).then_some(limit),
            trim: trim.map(u64::from),
            next_base_offset: next_base_offset.filter(|next| *next < limit),
            in_file: indexes.map(|(offsets, _)| offsets.dropped_len()),
            index_interval_bytes: log.config.index_interval_bytes,
            aborted,
            head,
        })))
    }

    /// Executes a read plan. Returns `Ok(Err(..))` if the segment has nothing at or above the offset.
    pub(super) fn execute(
        &self,
        reach: Reach,
        plan: Plan,
        offset: i64,
        max_bytes: usize,
        min_one: bool,
    ) -> io::Result<std::result::Result<ReadResult, ReadResult>> {
        let files = &self.dir.files;
        let Plan {
            segment,
            size_bytes,
            bound,
            mut head,
            ..
        } = plan;
        let file = match reach {
            Reach::Memory => segment.open_file().ok_or(io::ErrorKind::WouldBlock)?,
            Reach::Disk => segment.file(files, false)?,
        };
        let index = || match plan.in_file {
            _ if reach == Reach::Memory => segment
                .loaded_offset_index()
                .ok_or_else(|| io::ErrorKind::WouldBlock.into()),
            None => segment.offset_index(files, size_bytes, plan.index_interval_bytes),
            Some(entries) => segment.flushed_offset_index(files, entries),
        };
        let found = match plan.start {
            // Position 0 was inferred only from the segment's file name, so validate the batch header there.
            Place::At(0) => Walk::within(reach, &*file, 0, bound).next_header()?.map(|_| 0),
            Place::At(position) => Some(position).filter(|position| *position < bound),
            Place::From(position) => find_offset(reach, &*file, position, bound, offset)?,
            Place::InIndex => {
                let relative_offset = offset - segment.base_offset();
                let position = index()?.position_for(relative_offset);
                let bytes = u64::from(position)..bound;
                find_indexed_offset(reach, &*file, bytes, segment.base_offset(), offset)?
            }
        };
        let Some(start) = found else {
            // Offsets are skipped only if they may be absent.
            plan.extent.check_gap(offset..plan.end_offset)?;
            return Ok(Err(head));
        };
        let end = match plan.limit {
            None => bound,
            Some(limit) => find_offset(reach, &*file, start, bound, limit)?.unwrap_or(bound),
        };
        let mut len = end - start;
        if len > max_bytes as u64 {
            let trim = match plan.trim {
                None if plan.in_file.is_none() || plan.start == Place::InIndex => {
                    let (index, cut) = (index()?, (start + max_bytes as u64) as u32);
                    // The file of an active segment's index lacks the last entries.
                    let is_covered = plan.in_file.is_none() || index.last().is_some_and(|last| last.position >= cut);
                    index.floor_position(cut).filter(|_| is_covered).map(u64::from)
                }
                trim => trim,
            };
            len = match trim {
                // End at a batch boundary: a client cannot use a partial batch.
                Some(trim) if trim > start && trim - start <= max_bytes as u64 => trim - start,
                _ => first_batches(reach, &*file, start, end, max_bytes, min_one)?,
            };
        }
        if len > 0 && (plan.must_verify || segment.is_unverified(start..start + len)) {
            // Not every client verifies checksums, and none can verify a base offset.
            plan.extent.verify(reach, &*file, start..start + len, offset)?;
            segment.set_verified(start..start + len);
        }
        if len > 0 {
            let (readable, readable_bytes) = (plan.end_offset.abs_diff(offset), (end - start).max(len));
            head.offset_count = readable.saturating_mul(len).saturating_add(readable_bytes / 2) / readable_bytes;
            head.slices.push(FileSlice {
                file,
                position: start,
                len: len as usize,
                readers: Arc::clone(self.dir.readers()),
            });
        }
        if let Some(aborted) = plan.aborted {
            let end_offset = match head.slices.first() {
                Some(slice) if !aborted.is_empty() && start + len < end => {
                    base_offset_at(reach, &*slice.file, start + len, bound)?.unwrap_or(aborted.end_offset)
                }
                _ => plan.next_base_offset.unwrap_or(aborted.end_offset),
            };
            head.aborted = Some(aborted.collect(reach, files, offset, end_offset)?);
        }
        Ok(Ok(head))
    }

    /// Estimates the bytes that a read from `offset` could return, for `min_bytes`. Non-blocking: never reads files.
    pub fn bytes_available(&self, offset: i64, isolation: Isolation) -> u64 {
        lock(&self.state).bytes_available(offset, isolation)
    }
}

impl State {
    pub(super) fn bytes_available(&self, offset: i64, isolation: Isolation) -> u64 {
        let (state, log) = (self, &self.log);
        let limit = state.visible_end(isolation);
        if offset >= limit || offset < log.log_start_offset.min(state.log_start_offset()) {
            return 0;
        }
        if offset < log.log_start_offset {
            return u64::from(u32::MAX); // a read from the bucket does not wait for `min_bytes`
        }
        let (first, last) = (log.segment_number(offset), log.segment_number(limit));
        let position_in = |number: usize, offset: i64| match place_of(state, number, offset) {
            Place::At(position) | Place::From(position) => position,
            // The position is unknown without I/O, so assume the middle of the segment.
            Place::InIndex => log.closed.get(number).map_or(0, |closed| closed.size_bytes / 2),
        };
        let known = state.known_end(isolation);
        let end = if limit == known.offset && known.segment == segment_base(state, last) {
            known.position
        } else {
            position_in(last, limit)
        };
        let between: u64 = log
            .closed
            .get(first..last)
            .unwrap_or_default()
            .iter()
            .map(|closed| closed.size_bytes)
            .sum();
        // Some records are visible, so report at least one byte.
        (between + end).saturating_sub(position_in(first, offset)).max(1)
    }
}

/// Returns the size of the whole batches that fit in `max_bytes`. With `min_one`, the first batch always counts.
fn first_batches(
    reach: Reach,
    file: &dyn LogFile,
    start: u64,
    end: u64,
    max_bytes: usize,
    min_one: bool,
) -> std::result::Result<u64, WalkError> {
    let mut walk = Walk::within(reach, file, start, end);
    let mut len = 0;
    loop {
        match walk.next_header() {
            Ok(Some(_)) => {}
            Ok(None) => break,
            // Return the batches before the corrupt one. The next read starts at it and gets the error.
            Err(WalkError::Bad { .. }) if len > 0 => break,
            Err(error) => return Err(error),
        }
        let with_this = walk.position() - start;
        if with_this > max_bytes as u64 && !(min_one && len == 0) {
            break;
        }
        len = with_this;
        if len >= max_bytes as u64 {
            break;
        }
    }
    Ok(len)
}

/// Returns the base offset of the batch at `position`, or `None` if the batch is corrupt.
fn base_offset_at(reach: Reach, file: &dyn LogFile, position: u64, end: u64) -> io::Result<Option<i64>> {
    match Walk::within(reach, file, position, end).next_header() {
        Ok(found) => Ok(found.map(|(_, header)| header.base_offset())),
        Err(WalkError::Bad { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn segment_base(state: &State, number: usize) -> i64 {
    state
        .log
        .closed
        .get(number)
        .map_or(state.log.active.base_offset(), |closed| closed.segment.base_offset())
}

/// Locates `offset`, which is above the segment's base offset, using only in-memory data.
pub(super) fn place_of(state: &State, number: usize, offset: i64) -> Place {
    let log = &state.log;
    if number == log.closed.len()
        && let Some(position) = log.recent_position(offset)
    {
        return Place::At(position);
    }
    let Some((offsets, _)) = log.memory_indexes(number) else {
        return Place::InIndex;
    };
    let relative_offset = offset - segment_base(state, number);
    let is_in_memory = offsets.dropped_len() == 0
        || offsets
            .in_memory()
            .get(0)
            .is_some_and(|first| i64::from(first.relative_offset) <= relative_offset);
    if is_in_memory {
        Place::From(u64::from(offsets.in_memory().position_for(relative_offset)))
    } else {
        Place::InIndex
    }
}
