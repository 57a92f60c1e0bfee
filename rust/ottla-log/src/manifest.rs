//! What each log of a directory must hold, recorded apart from the log's own files.
//!
//! A log's files cannot show that one of them is missing, shortened or outdated, and Kafka's checkpoints have no
//! checksum. Startup therefore compares the files with this record. See docs/decisions/corruption.md.

mod encoding;
mod file;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub(crate) use file::Manifest;
use ottla_record::types::TopicId;

use crate::epoch_cache::EpochCache;
use crate::fs::LogFs;
use crate::inventory::was_used_by_kafka;
use crate::segment::MaxTimestamp;

/// Offsets whose records were durable, and are now missing or wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorruptRange {
    /// The first offset affected.
    pub first_offset: i64,
    /// The offset after the last one affected.
    pub end_offset: i64,
    /// The file, and what was wrong with it.
    pub reason: String,
}

impl CorruptRange {
    /// Returns the part that lies within `offsets`, if any.
    pub fn within(&self, offsets: Range<i64>) -> Option<Self> {
        let first_offset = self.first_offset.max(offsets.start);
        let end_offset = self.end_offset.min(offsets.end);
        (first_offset < end_offset).then(|| Self {
            first_offset,
            end_offset,
            reason: self.reason.clone(),
        })
    }
}

/// One segment, as it was when its log ended at `end_offset` or when it was closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentEntry {
    pub base_offset: i64,
    pub end_offset: i64,
    pub size_bytes: u64,
    /// Retention relies on this value, and the time index has no checksum. `None` if it was never looked up.
    pub max_timestamp: Option<MaxTimestamp>,
    /// See `txn_index::digest`.
    pub aborted_digest: u32,
}

/// The part of a log's record that changes rarely.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// The log's topic.
    pub topic_id: TopicId,
    /// The closed segments, except those that are being replaced.
    pub(crate) closed: Vec<SegmentEntry>,
    pub(crate) active: Option<SegmentEntry>,
    pub(crate) epochs: EpochCache,
    /// Ascending, and neither overlapping nor adjacent.
    pub(crate) corrupt: Vec<CorruptRange>,
    /// Offsets below this one may be absent for a good reason, such as compaction.
    pub(crate) gaps_below: i64,
    /// Batches below this offset need not agree with `epochs`, because another program wrote them.
    pub(crate) foreign_below: i64,
}

impl Contents {
    /// Returns the corrupt ranges that end after `offset`.
    pub fn corrupt_from(&self, offset: i64) -> &[CorruptRange] {
        &self.corrupt[self.corrupt.partition_point(|range| range.end_offset <= offset)..]
    }

    /// Returns whether all of `offsets` are known to be corrupt.
    pub fn is_corrupt(&self, offsets: Range<i64>) -> bool {
        let range = self.corrupt_from(offsets.start).first();
        range.is_some_and(|range| range.first_offset <= offsets.start && offsets.end <= range.end_offset)
    }

    /// Adds a range. Ranges that it touches merge with it, and the first of them supplies the reason.
    pub(crate) fn add_corrupt(&mut self, mut new: CorruptRange) {
        let first = self.corrupt.partition_point(|old| old.end_offset < new.first_offset);
        let end = self.corrupt.partition_point(|old| old.first_offset <= new.end_offset);
        for old in self.corrupt.drain(first..end).rev() {
            new.first_offset = new.first_offset.min(old.first_offset);
            new.end_offset = new.end_offset.max(old.end_offset);
            new.reason = old.reason;
        }
        self.corrupt.insert(first, new);
    }

    /// Stops counting `offsets` as corrupt.
    pub fn remove_corrupt(&mut self, offsets: Range<i64>) {
        let outside = |range: &CorruptRange| {
            [
                range.within(i64::MIN..offsets.start),
                range.within(offsets.end..i64::MAX),
            ]
        };
        self.corrupt = self.corrupt.iter().flat_map(outside).flatten().collect();
    }

    /// Accepts absent offsets below `offset` from now on.
    pub fn allow_gaps_below(&mut self, offset: i64) {
        self.gaps_below = self.gaps_below.max(offset);
    }

    /// Accepts absent offsets and any leader epoch below `offset` from now on.
    pub fn allow_foreign_below(&mut self, offset: i64) {
        self.allow_gaps_below(offset);
        self.foreign_below = self.foreign_below.max(offset);
    }

    /// Drops the entries of the segments that overlap `offsets`, before their files change.
    pub fn remove_segments(&mut self, offsets: Range<i64>) {
        let is_outside = |entry: &SegmentEntry| entry.end_offset <= offsets.start || offsets.end <= entry.base_offset;
        self.closed.retain(is_outside);
        self.active = self.active.filter(is_outside);
    }

    /// Drops everything from `offset` on.
    pub(crate) fn truncate(&mut self, offset: i64) {
        self.remove_segments(offset..i64::MAX);
        self.remove_corrupt(offset..i64::MAX);
        self.epochs.truncate_from_end(offset);
        self.gaps_below = self.gaps_below.min(offset);
        self.foreign_below = self.foreign_below.min(offset);
    }

    pub(crate) fn segment(&self, base_offset: i64) -> Option<SegmentEntry> {
        let closed = self
            .closed
            .binary_search_by_key(&base_offset, |entry| entry.base_offset);
        let active = self.active.filter(|entry| entry.base_offset == base_offset);
        closed.ok().map(|number| self.closed[number]).or(active)
    }
}

/// The part of a log's record that changes with most appends. See `CheckpointCell` for the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Offsets {
    pub log_start_offset: i64,
    pub recovery_point: i64,
    pub synced_offset: i64,
    pub high_watermark: i64,
    pub clean_offset: i64,
    pub recorded_below: i64,
}

/// The record of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Entry {
    pub offsets: Offsets,
    pub contents: Arc<Contents>,
}

/// What a log must hold, for a check of a directory that is not open.
#[derive(Clone, Debug)]
pub struct RecordedLog {
    /// The name of its directory.
    pub name: String,
    /// The durable segments: base offset, size in bytes, and whether that size is final.
    pub segments: Vec<(i64, u64, bool)>,
    /// The ranges that are known to be corrupt.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// Offsets below this one may be absent.
    pub gaps_below: i64,
}

/// Reads the manifest of a log directory, and changes nothing.
///
/// # Errors
/// An I/O error.
pub fn recorded_logs(fs: &dyn LogFs, dir: &Path) -> io::Result<Vec<RecordedLog>> {
    let manifest = Manifest::read(fs, dir, &|_| ())?;
    let mut names = manifest.entries().keys();
    if was_used_by_kafka(
        fs,
        dir,
        names.find(|name| fs.read_dir(&dir.join(name.to_string())).is_ok()),
    ) {
        return Ok(Vec::new());
    }
    let logs = manifest.entries().iter().map(|(name, Entry { offsets, contents })| {
        let limit = offsets.synced_offset.min(offsets.recorded_below);
        let closed = contents.closed.iter().map(|entry| (entry, true));
        let segments = closed.chain(contents.active.iter().map(|entry| (entry, false)));
        let durable = segments.filter_map(|(entry, is_closed)| {
            let end_offset = if is_closed { entry.end_offset } else { i64::MAX };
            let is_needed = entry.base_offset.max(offsets.log_start_offset) < end_offset.min(limit);
            let is_durable = entry.end_offset <= limit;
            let size_bytes = if is_durable { entry.size_bytes } else { 0 };
            is_needed.then_some((entry.base_offset, size_bytes, is_closed && is_durable))
        });
        let ranges = contents.corrupt.iter();
        RecordedLog {
            name: name.to_string(),
            segments: durable.collect(),
            corrupt_ranges: ranges
                .filter_map(|range| range.within(offsets.log_start_offset..i64::MAX))
                .collect(),
            gaps_below: contents.gaps_below,
        }
    });
    Ok(logs.collect())
}
