//! Verifies stored batches: their checksums, and the fields that no checksum covers.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_record::batch::{BatchHeader, MAGIC};

use crate::fs::{LogFile, OpenMode};
use crate::index::{IndexEntries, IndexEntry};
use crate::manifest::Contents;
use crate::offset_index::OffsetEntry;
use crate::segment::{Files, Segment, file_name};
use crate::time_index::TimeEntry;
use crate::walk::{Reach, Walk};

/// Evidence that a segment's files are wrong, as the source of an `io::Error`.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Fault {
    /// The segment's base offset.
    pub base_offset: i64,
    /// What is wrong.
    pub reason: String,
}

impl Fault {
    /// Returns the error for a fault in one of a segment's files.
    pub fn error(base_offset: i64, suffix: &str, problem: &str) -> io::Error {
        let reason = format!("{} {problem}", file_name(base_offset, suffix));
        io::Error::new(io::ErrorKind::InvalidData, Self { base_offset, reason })
    }

    /// Returns the segment that an error casts doubt on, if it arose while reading the one at `base_offset`. Returns
    /// `None` if the error says nothing about the content of a file.
    pub fn suspect(error: &io::Error, base_offset: i64) -> Option<i64> {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        let fault = error.get_ref().and_then(|cause| cause.downcast_ref::<Self>());
        let base_offset = fault.map_or(base_offset, |fault| fault.base_offset);
        matches!(error.kind(), InvalidData | NotFound | UnexpectedEof).then_some(base_offset)
    }
}

/// What the offsets and leader epochs of a log's batches must be.
#[derive(Clone, Debug)]
pub struct Rules {
    pub(crate) contents: Arc<Contents>,
    pub(crate) log_start_offset: i64,
    /// `contents` says nothing about batches from this offset on.
    pub(crate) recorded_below: i64,
    /// Whether offsets from `recorded_below` on may be absent.
    pub(crate) may_have_later_gaps: bool,
}

impl Rules {
    /// Returns whether `offsets` may be absent, or are already known to be corrupt.
    pub fn allows_gap(&self, offsets: Range<i64>) -> bool {
        let start = offsets.start.max(self.log_start_offset).max(self.contents.gaps_below);
        offsets.end <= start
            || (self.may_have_later_gaps && start >= self.recorded_below)
            || self.contents.is_corrupt(start..offsets.end)
    }

    /// Returns why a batch cannot come next in a log that has reached `next_offset`, or `None` if it can.
    pub(crate) fn fault(&self, batch: BatchHeader<'_>, next_offset: i64) -> Option<String> {
        let found = batch.base_offset();
        // The header of a compressed v0 or v1 message holds only the last offset.
        let is_gap_valid = || batch.magic() < MAGIC || self.allows_gap(next_offset..found);
        if found < next_offset || (found > next_offset && !is_gap_valid()) {
            return Some(format!("base offset {found}, {next_offset} expected"));
        }
        self.wrong_epoch(batch)
    }

    pub(crate) fn wrong_epoch(&self, batch: BatchHeader<'_>) -> Option<String> {
        let (offset, found) = (batch.last_offset(), batch.partition_leader_epoch());
        let is_known = (self.contents.foreign_below..self.recorded_below).contains(&offset);
        let expected = self.contents.epochs.epoch_of(offset).filter(|_| is_known)?;
        (found != expected).then(|| format!("leader epoch {found}, {expected} expected"))
    }
}

/// The written part of a segment.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The segment's files.
    pub segment: Arc<Segment>,
    /// The bytes that are known to be in its `.log` file.
    pub size_bytes: u64,
    /// The offset at which those bytes end.
    pub end_offset: i64,
    /// The rules of its log.
    pub rules: Rules,
}

impl Extent {
    /// Verifies the batches in `bytes`, of which the first is the one to return for `offset`.
    ///
    /// # Errors
    /// One for which `Fault::suspect` holds, or an I/O error.
    pub fn verify(&self, reach: Reach, file: &dyn LogFile, bytes: Range<u64>, offset: i64) -> io::Result<()> {
        let mut next_offset = (bytes.start == 0).then(|| self.segment.base_offset());
        let mut walk = Walk::within(reach, file, bytes.start, bytes.end);
        while let Some((position, batch)) = walk.next_batch()? {
            self.check(*batch, position, next_offset.unwrap_or(offset.min(batch.base_offset())))?;
            next_offset = Some(batch.next_offset());
        }
        // Only the batch after them shows whether the base offset of the last one is right.
        let next_offset = next_offset.unwrap_or(offset);
        match Walk::within(reach, file, bytes.end, self.size_bytes).next_header()? {
            Some((position, header)) => self.check(header, position, next_offset),
            None => self.check_end(next_offset),
        }
    }

    fn check(&self, batch: BatchHeader<'_>, position: u64, next_offset: i64) -> io::Result<()> {
        let is_beyond = batch.base_offset() >= self.end_offset;
        let beyond = is_beyond.then(|| format!("base offset {} is after the segment", batch.base_offset()));
        match beyond.or_else(|| self.rules.fault(batch, next_offset)) {
            Some(reason) => Err(self.fault("log", &format!("at byte {position}: {reason}"))),
            None => Ok(()),
        }
    }

    /// Checks that `offsets`, which the segment lacks, may be absent.
    ///
    /// # Errors
    /// A `Fault`.
    pub fn check_gap(&self, offsets: Range<i64>) -> io::Result<()> {
        if self.rules.allows_gap(offsets.clone()) {
            return Ok(());
        }
        Err(self.fault("log", &format!("lacks offset {}", offsets.start)))
    }

    /// Checks that the segment may end at `next_offset`.
    fn check_end(&self, next_offset: i64) -> io::Result<()> {
        if next_offset <= self.end_offset && self.rules.allows_gap(next_offset..self.end_offset) {
            return Ok(());
        }
        Err(self.fault(
            "log",
            &format!("ends at offset {next_offset}, not at {}", self.end_offset),
        ))
    }

    fn fault(&self, suffix: &str, problem: &str) -> io::Error {
        Fault::error(self.segment.base_offset(), suffix, problem)
    }
}

/// How much of a segment's indexes is in their files.
#[derive(Clone, Copy, Debug)]
pub enum Indexed {
    /// Everything. A missing offset or time index is built on first use.
    Fully {
        /// See `txn_index::digest`.
        aborted_digest: u32,
    },
    /// These numbers of entries; the others are in memory.
    Partly {
        /// Entries of the offset index.
        offsets: usize,
        /// Entries of the time index.
        times: usize,
    },
}

/// Verifies a segment and its indexes in steps, and leaves the page cache as it was.
#[derive(Debug)]
pub struct SegmentScan {
    extent: Extent,
    file: Arc<dyn LogFile>,
    position: u64,
    next_offset: i64,
    max_timestamp: i64,
    offsets: IndexCursor<OffsetEntry>,
    times: IndexCursor<TimeEntry>,
    /// Whether the last entry of the time index must hold the greatest timestamp.
    has_all_times: bool,
}

#[derive(Debug)]
struct IndexCursor<E> {
    entries: IndexEntries<E>,
    next: usize,
}

impl<E: IndexEntry> IndexCursor<E> {
    /// Reads all entries, or the first `count`. Returns whether the file exists, too.
    fn read(files: &Files, segment: &Segment, count: Option<usize>) -> io::Result<(Self, bool)> {
        let (mut bytes, exists) = match files.fs.read(&segment.path(E::SUFFIX)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Vec::new(), false),
            read => (read?, true),
        };
        bytes.truncate(count.map_or(usize::MAX, |count| count * E::SIZE_BYTES));
        let entries = IndexEntries::from_bytes(bytes);
        let entries = entries.ok_or_else(|| Fault::error(segment.base_offset(), E::SUFFIX, "has a partial entry"))?;
        Ok((Self { entries, next: 0 }, exists))
    }

    fn take_if(&mut self, is_due: impl Fn(&E) -> bool) -> Option<E> {
        let entry = self.entries.get(self.next).filter(is_due)?;
        self.next += 1;
        Some(entry)
    }
}

impl SegmentScan {
    /// Opens the files. The log file gets a separate descriptor, so that the scan evicts no open file of a reader.
    ///
    /// # Errors
    /// As `Extent::verify`.
    pub fn begin(files: &Files, extent: Extent, indexed: Indexed) -> io::Result<Self> {
        let segment = &extent.segment;
        let file = files.fs.open(&segment.path("log"), OpenMode::Read)?;
        let (offset_count, time_count) = match indexed {
            Indexed::Fully { aborted_digest } => {
                segment.verified_aborted_rows(files, aborted_digest)?;
                (None, None)
            }
            Indexed::Partly { offsets, times } => (Some(offsets), Some(times)),
        };
        let (offsets, _) = IndexCursor::read(files, segment, offset_count)?;
        let (times, has_times) = IndexCursor::read(files, segment, time_count)?;
        Ok(Self {
            file,
            position: 0,
            next_offset: segment.base_offset(),
            max_timestamp: -1,
            offsets,
            times,
            has_all_times: has_times && time_count.is_none(),
            extent,
        })
    }

    /// Returns the bytes verified so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Verifies about `budget_bytes` more. Returns `true` at the end of the segment.
    ///
    /// # Errors
    /// As `Extent::verify`.
    pub fn step(&mut self, budget_bytes: u64) -> io::Result<bool> {
        let (file, start) = (Arc::clone(&self.file), self.position);
        let mut walk = Walk::uncached(&*file, start, self.extent.size_bytes);
        while self.position - start < budget_bytes {
            let Some((position, batch)) = walk.next_batch()? else {
                return self.finish().map(|()| true);
            };
            self.extent.check(*batch, position, self.next_offset)?;
            self.check_indexes(*batch, position)?;
            self.next_offset = batch.next_offset();
            self.position = walk.position();
        }
        Ok(false)
    }

    /// Checks the index entries of a batch. They depend on `index.interval.bytes` and on the program that wrote them,
    /// so they are not compared with rebuilt ones.
    fn check_indexes(&mut self, batch: BatchHeader<'_>, position: u64) -> io::Result<()> {
        let base_offset = self.extent.segment.base_offset();
        let offset_of = |relative_offset: u32| base_offset + i64::from(relative_offset);
        while let Some(entry) = self.offsets.take_if(|entry| u64::from(entry.position) <= position) {
            if u64::from(entry.position) != position || offset_of(entry.relative_offset) < batch.base_offset() {
                return Err(self.wrong_index::<OffsetEntry>());
            }
        }
        let before = self.max_timestamp;
        self.max_timestamp = before.max(batch.max_timestamp());
        let is_here = |entry: &TimeEntry| offset_of(entry.relative_offset) <= batch.last_offset();
        while let Some(entry) = self.times.take_if(is_here) {
            if entry.timestamp != self.max_timestamp || entry.timestamp == before {
                return Err(self.wrong_index::<TimeEntry>());
            }
        }
        Ok(())
    }

    fn finish(&self) -> io::Result<()> {
        self.extent.check_end(self.next_offset)?;
        if self.offsets.next < self.offsets.entries.len() {
            return Err(self.wrong_index::<OffsetEntry>());
        }
        let indexed_timestamp = self.times.entries.last().map_or(-1, |entry| entry.timestamp);
        if self.times.next < self.times.entries.len() || (self.has_all_times && indexed_timestamp != self.max_timestamp)
        {
            return Err(self.wrong_index::<TimeEntry>());
        }
        self.extent.segment.set_scanned(self.extent.size_bytes);
        Ok(())
    }

    fn wrong_index<E: IndexEntry>(&self) -> io::Error {
        self.extent.fault(E::SUFFIX, "does not match the records")
    }
}
