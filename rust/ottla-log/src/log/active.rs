//! The in-memory state of a log's segments.

use std::sync::Arc;

use crate::index::{IndexMark, IndexTail};
use crate::lazy_box::LazyBox;
use crate::offset_index::OffsetEntry;
use crate::segment::{MaxTimestamp, Segment};
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;

/// The physical location of an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// The record offset.
    pub offset: i64,
    /// Base offset of its segment.
    pub segment: i64,
    /// The byte position in the segment file.
    pub position: u64,
}

/// A segment that is no longer written.
#[derive(Clone, Debug)]
pub struct ClosedSegment {
    /// The segment's files.
    pub segment: Arc<Segment>,
    /// Size of its `.log` file.
    pub size_bytes: u64,
    /// Whether it has a transaction index.
    pub has_aborted: bool,
    /// See `txn_index::digest`.
    pub aborted_digest: u32,
    /// The segment's indexes, kept in memory until they are known to be written to their files.
    pub unsettled: Option<Arc<UnsettledIndexes>>,
}

/// The in-memory indexes of a rolled segment whose last index entries may not be written yet.
#[derive(Clone, Debug)]
pub struct UnsettledIndexes {
    pub(crate) offsets: LazyBox<IndexTail<OffsetEntry>>,
    pub(crate) times: LazyBox<IndexTail<TimeEntry>>,
    /// The transaction index.
    pub aborted: LazyBox<IndexTail<AbortedTxnRow>>,
}

/// The segment that receives appends.
#[derive(Clone, Debug)]
pub struct ActiveSegment {
    /// The segment's files.
    pub segment: Arc<Segment>,
    /// Size of its `.log` file, including queued appends.
    pub size_bytes: u32,
    /// The offset index.
    pub offsets: LazyBox<IndexTail<OffsetEntry>>,
    pub(crate) times: LazyBox<IndexTail<TimeEntry>>,
    /// The transaction index.
    pub aborted: LazyBox<IndexTail<AbortedTxnRow>>,
    /// See `txn_index::digest`.
    pub(crate) aborted_digest: u32,
    /// The greatest timestamp so far, and its offset.
    pub max_timestamp: MaxTimestamp,
    /// The greatest timestamp of the first batch. The segment's age for `segment.ms` is measured from this time.
    pub(crate) first_timestamp: Option<i64>,
    pub(crate) bytes_since_entry: u32,
    /// Creation time in Unix ms, from which `segment.ms` is measured if the first batch has no timestamp.
    pub(crate) created_ms: i64,
    pub(crate) index_flushed_at: u32,
    pub(crate) snapshot_at: u32,
    /// Offset of the latest producer snapshot taken in the middle of this segment. The next snapshot replaces it.
    pub(crate) inner_snapshot: Option<i64>,
    /// The index flush in progress: the log end offset when the flush was queued, then the entry counts of the offset,
    /// time and transaction indexes. Those entries are known to be in their files once records beyond that log end
    /// offset have been written.
    pub(super) flush_in_flight: Option<Box<(i64, usize, usize, usize)>>,
}

impl ActiveSegment {
    pub(crate) fn new(segment: Arc<Segment>, created_ms: i64) -> Self {
        Self {
            segment,
            size_bytes: 0,
            offsets: LazyBox::default(),
            times: LazyBox::default(),
            aborted: LazyBox::default(),
            aborted_digest: 0,
            max_timestamp: MaxTimestamp::NONE,
            first_timestamp: None,
            bytes_since_entry: 0,
            created_ms,
            index_flushed_at: 0,
            snapshot_at: 0,
            inner_snapshot: None,
            flush_in_flight: None,
        }
    }

    /// Returns the offset in the segment's file names.
    pub fn base_offset(&self) -> i64 {
        self.segment.base_offset()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            size_bytes: self.size_bytes,
            offsets: self.offsets.mark(),
            times: self.times.mark(),
            aborted: self.aborted.mark(),
            aborted_digest: self.aborted_digest,
            max_timestamp: self.max_timestamp,
            first_timestamp: self.first_timestamp,
            bytes_since_entry: self.bytes_since_entry,
        }
    }

    pub(super) fn rewind(&mut self, mark: &Mark) {
        self.size_bytes = mark.size_bytes;
        self.offsets.rewind(&mark.offsets);
        self.times.rewind(&mark.times);
        self.aborted.rewind(&mark.aborted);
        self.aborted_digest = mark.aborted_digest;
        self.max_timestamp = mark.max_timestamp;
        self.first_timestamp = mark.first_timestamp;
        self.bytes_since_entry = mark.bytes_since_entry;
        self.index_flushed_at = self.index_flushed_at.min(mark.size_bytes);
        self.snapshot_at = self.snapshot_at.min(mark.size_bytes);
        self.flush_in_flight = None;
    }

    /// Marks unconfirmed index entries as unflushed, because their queued writes may have been dropped.
    pub(super) fn distrust_indexes(&mut self) {
        self.offsets.distrust();
        self.times.distrust();
        self.aborted.distrust();
        self.flush_in_flight = None;
    }
}

#[derive(Clone, Debug)]
pub(super) struct Mark {
    size_bytes: u32,
    offsets: IndexMark<OffsetEntry>,
    times: IndexMark<TimeEntry>,
    aborted: IndexMark<AbortedTxnRow>,
    aborted_digest: u32,
    max_timestamp: MaxTimestamp,
    first_timestamp: Option<i64>,
    bytes_since_entry: u32,
}
