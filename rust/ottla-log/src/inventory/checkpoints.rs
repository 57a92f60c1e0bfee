//! The checkpoints of a log directory: recovery points, log start offsets, high watermarks and cleaner offsets.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use ottla_record::types::{TopicId, TopicPartition};

use super::Inventory;
use crate::cache::lock;
use crate::checkpoint::{self, CLEANER_OFFSET, HIGH_WATERMARK, LOG_START_OFFSET, OffsetCheckpoint, RECOVERY_POINT};
use crate::error::{Error, Result};
use crate::fs::LogFs;
use crate::integrity::Rules;
use crate::manifest::{Contents, CorruptRange, Entry, Offsets};

const NAMES: [&str; 4] = [RECOVERY_POINT, LOG_START_OFFSET, HIGH_WATERMARK, CLEANER_OFFSET];

/// The checkpointed offsets of one log.
#[derive(Debug)]
pub struct CheckpointCell {
    /// The offset below which the log is durable; -1 until it is read from a checkpoint or the log is opened.
    recovery_point: AtomicI64,
    /// The offset below which the records are durable, in the segments or the journal.
    synced_offset: AtomicI64,
    /// What the log holds; `None` if it needs no entry in the manifest, or has none yet.
    contents: Mutex<Option<Arc<Contents>>>,
    /// `contents` may be outdated from this offset on, until the log is opened.
    recorded_below: AtomicI64,
    /// The value for `log-start-offset-checkpoint`.
    pub log_start_offset: AtomicI64,
    /// The value for `replication-offset-checkpoint`.
    pub high_watermark: AtomicI64,
    /// The offset below which the log is compacted; -1 if it was never compacted.
    clean_offset: AtomicI64,
    /// The number of rolled segments whose files are not yet known to be durable.
    pub(crate) rolls_outstanding: AtomicU32,
    /// The log end offset at a clean close; -1 while the log is open.
    pub closed_at: AtomicI64,
    /// Whether a sync has failed since the log was last recovered. Later syncs then prove nothing: they succeed without
    /// writing the pages that the kernel dropped.
    pub has_sync_failed: AtomicBool,
}

impl Default for CheckpointCell {
    fn default() -> Self {
        Self {
            recovery_point: AtomicI64::new(-1),
            synced_offset: AtomicI64::new(0),
            contents: Mutex::default(),
            recorded_below: AtomicI64::new(0),
            log_start_offset: AtomicI64::new(0),
            high_watermark: AtomicI64::new(0),
            clean_offset: AtomicI64::new(-1),
            rolls_outstanding: AtomicU32::new(0),
            closed_at: AtomicI64::new(-1),
            has_sync_failed: AtomicBool::new(false),
        }
    }
}

impl CheckpointCell {
    pub(crate) fn of(entry: &Entry) -> Self {
        let offsets = entry.offsets;
        Self {
            recovery_point: offsets.recovery_point.into(),
            synced_offset: offsets.synced_offset.into(),
            contents: Mutex::new(Some(Arc::clone(&entry.contents))),
            recorded_below: offsets.recorded_below.into(),
            log_start_offset: offsets.log_start_offset.into(),
            high_watermark: offsets.high_watermark.into(),
            clean_offset: offsets.clean_offset.into(),
            ..Self::default()
        }
    }

    pub(crate) fn entry(&self) -> Option<Entry> {
        // The offsets come first, so that the contents cover everything below them.
        let (synced_offset, high_watermark) = (self.synced_offset(), self.high_watermark.load(Ordering::Acquire));
        let offsets = Offsets {
            log_start_offset: self.log_start_offset.load(Ordering::Acquire),
            recovery_point: self.recovery_point().min(synced_offset),
            synced_offset,
            high_watermark,
            clean_offset: self.clean_offset.load(Ordering::Acquire),
            recorded_below: self.recorded_below().min(synced_offset.max(high_watermark)),
        };
        self.contents().map(|contents| Entry { offsets, contents })
    }

    /// Returns what the log holds, if it has an entry in the manifest.
    pub fn contents(&self) -> Option<Arc<Contents>> {
        lock(&self.contents).clone()
    }

    /// Changes what the log is recorded to hold. The change is durable after the next write of the manifest.
    pub fn update_contents(&self, topic_id: TopicId, change: impl FnOnce(&mut Contents)) {
        let mut contents = lock(&self.contents);
        let contents = Arc::make_mut(contents.get_or_insert_default());
        contents.topic_id = topic_id;
        change(contents);
    }

    /// Drops the log's entry in the manifest, before all its records are removed.
    pub fn clear_contents(&self) {
        self.recorded_below.store(0, Ordering::Release);
        lock(&self.contents).take();
    }

    pub(crate) fn set_contents_current(&self) {
        self.recorded_below.store(i64::MAX, Ordering::Release);
    }

    pub(crate) fn recorded_below(&self) -> i64 {
        self.recorded_below.load(Ordering::Acquire)
    }

    /// Returns what the offsets and leader epochs of the log's batches must be.
    pub fn rules(&self) -> Rules {
        Rules {
            contents: self.contents().unwrap_or_default(),
            log_start_offset: self.log_start_offset.load(Ordering::Relaxed),
            recorded_below: self.recorded_below(),
            may_have_later_gaps: true,
        }
    }

    /// Returns the corrupt ranges, from the log start offset on.
    pub fn corrupt_ranges(&self) -> Vec<CorruptRange> {
        let offsets = self.log_start_offset.load(Ordering::Relaxed)..i64::MAX;
        let contents = lock(&self.contents);
        let ranges = contents.iter().flat_map(|contents| &contents.corrupt);
        ranges.filter_map(|range| range.within(offsets.clone())).collect()
    }

    /// Returns the offset below which a missing record is corruption. Unless the log `is_recorded`, the recovery point
    /// is from a file without a checksum, and does not count.
    pub(crate) fn durable_offset(&self, is_recorded: bool) -> i64 {
        let corrupt_end = self
            .contents()
            .and_then(|contents| Some(contents.corrupt.last()?.end_offset));
        let recovery_point = if is_recorded { self.recovery_point() } else { 0 };
        let synced_offset = self.synced_offset.load(Ordering::Acquire);
        synced_offset.max(recovery_point).max(corrupt_end.unwrap_or(0))
    }

    /// Lowers everything that points beyond the new end of the log. Returns whether there was any such offset, which
    /// must then be written before other records take those offsets.
    pub fn truncate(&self, end_offset: i64) -> bool {
        if let Some(contents) = &mut *lock(&self.contents) {
            Arc::make_mut(contents).truncate(end_offset);
        }
        let offsets = [
            &self.recovery_point,
            &self.synced_offset,
            &self.high_watermark,
            &self.clean_offset,
        ];
        let before = offsets.map(|offset| offset.fetch_min(end_offset, Ordering::AcqRel));
        before.iter().any(|offset| *offset > end_offset)
    }

    /// Returns whether any offset points beyond `end_offset`.
    pub fn is_ahead_of(&self, end_offset: i64) -> bool {
        let high_watermark = self.high_watermark.load(Ordering::Relaxed);
        self.synced_offset()
            .max(high_watermark)
            .max(self.clean_offset().unwrap_or(0))
            > end_offset
    }

    pub(crate) fn copy_contents(&self, original: &Self) {
        *lock(&self.contents) = original.contents();
        self.set_contents_current();
    }

    /// Returns the offset below which the log is durable; 0 if unknown.
    pub fn recovery_point(&self) -> i64 {
        self.recovery_point.load(Ordering::Acquire).max(0)
    }

    /// Returns whether the recovery point is known.
    pub fn has_recovery_point(&self) -> bool {
        self.recovery_point.load(Ordering::Acquire) >= 0
    }

    /// Sets the recovery point, which may move it and the synced offset back.
    pub fn set_recovery_point(&self, offset: i64) {
        self.recovery_point.store(offset, Ordering::Release);
        self.synced_offset.fetch_min(offset, Ordering::AcqRel);
    }

    /// Returns the offset below which the records are durable. It is at least the recovery point.
    pub fn synced_offset(&self) -> i64 {
        self.synced_offset.load(Ordering::Acquire).max(self.recovery_point())
    }

    /// Records that the records below `offset` are durable.
    pub fn advance_synced_offset(&self, offset: i64) {
        self.synced_offset.fetch_max(offset, Ordering::AcqRel);
    }

    /// Moves the recovery point forward, unless a sync has failed.
    pub fn advance_recovery_point(&self, offset: i64) {
        if !self.has_sync_failed() {
            self.recovery_point.fetch_max(offset, Ordering::AcqRel);
        }
    }

    /// Returns whether a sync of this log has failed.
    pub fn has_sync_failed(&self) -> bool {
        self.has_sync_failed.load(Ordering::Acquire)
    }

    /// Returns whether the log was closed cleanly and no sync has failed.
    pub(crate) fn is_closed_whole(&self) -> bool {
        self.closed_at.load(Ordering::Acquire) >= 0 && !self.has_sync_failed()
    }

    /// Returns the offset below which the log is compacted.
    pub fn clean_offset(&self) -> Option<i64> {
        Some(self.clean_offset.load(Ordering::Acquire)).filter(|offset| *offset >= 0)
    }

    /// Records the offset below which the log is compacted.
    pub fn set_clean_offset(&self, offset: i64) {
        self.clean_offset.store(offset, Ordering::Release);
    }

    /// Returns this log's value for the checkpoint file `name`, or `None` if it needs no row.
    fn row(&self, name: &str) -> Option<i64> {
        match name {
            RECOVERY_POINT => self.has_recovery_point().then(|| self.recovery_point()),
            LOG_START_OFFSET => Some(self.log_start_offset.load(Ordering::Relaxed)).filter(|offset| *offset > 0),
            CLEANER_OFFSET => self.clean_offset(),
            _ => Some(self.high_watermark.load(Ordering::Relaxed)),
        }
    }
}

impl Inventory {
    /// Loads the checkpointed offsets of the partitions that were found, unless the manifest has them.
    pub(crate) fn read_checkpoints(&self, warn: &dyn Fn(&str)) {
        for name in NAMES {
            let rows = read_checkpoint(&*self.fs, &self.path.join(name), warn);
            let state = &mut *lock(&self.state);
            for (topic_partition, &offset) in rows.iter().filter(|(named, _)| state.found.contains(named)) {
                let cell = state.cells.entry(topic_partition.clone()).or_default();
                match name {
                    _ if cell.contents().is_some() => {}
                    RECOVERY_POINT => cell.set_recovery_point(offset),
                    LOG_START_OFFSET => cell.log_start_offset.store(offset, Ordering::Relaxed),
                    CLEANER_OFFSET => cell.set_clean_offset(offset),
                    _ => cell.high_watermark.store(offset, Ordering::Relaxed),
                }
            }
            state.checkpoints.insert(name, rows);
        }
    }

    pub(crate) fn write_checkpoints(&self) -> Result<()> {
        let _replacing = lock(&self.replacing);
        self.write_changed()
    }

    /// Records on disk that this broker wrote the log, by checkpointing its recovery point. One call does this for all
    /// open logs.
    ///
    /// Startup treats an offset gap between segments as data loss only in a log that is recorded in this way.
    pub(crate) fn claim(&self, topic_partition: &TopicPartition) -> io::Result<()> {
        let state = lock(&self.state);
        let has_taken_over = state.has_taken_over();
        if !has_taken_over && state.checkpoints[RECOVERY_POINT].contains_key(topic_partition) {
            return Ok(());
        }
        drop(state);
        let _replacing = lock(&self.replacing);
        self.write_if_changed(RECOVERY_POINT)?;
        if has_taken_over { self.write_note() } else { Ok(()) }
    }

    /// Writes the checkpoints that changed. The caller holds `replacing`.
    fn write_changed(&self) -> Result<()> {
        self.write_manifest()?;
        let written = NAMES.into_iter().try_for_each(|name| self.write_if_changed(name));
        written.map_err(Error::storage("writing a checkpoint"))
    }

    pub(crate) fn write_if_changed(&self, name: &'static str) -> io::Result<()> {
        let state = lock(&self.state);
        let cells = state.cells.iter();
        let rows = cells.filter_map(|(topic_partition, cell)| Some((topic_partition, cell.row(name)?)));
        let written = state.checkpoints[name].iter();
        if rows.clone().eq(written.map(|(named, offset)| (named, *offset))) {
            return Ok(());
        }
        let rows: OffsetCheckpoint = rows.map(|(named, offset)| (named.clone(), offset)).collect();
        drop(state);
        let text = checkpoint::encode_offsets(&rows);
        self.fs.replace(&self.path.join(name), text.as_bytes(), true)?;
        lock(&self.state).checkpoints.insert(name, rows);
        Ok(())
    }

    /// Returns the checkpointed offsets of a log, shared with the code that updates them.
    pub fn cell(&self, topic_partition: &TopicPartition) -> Arc<CheckpointCell> {
        Arc::clone(lock(&self.state).cells.entry(topic_partition.clone()).or_default())
    }

    /// Resets the checkpoints of a partition that is about to be created, so that after a crash it does not inherit
    /// those of an earlier partition with the same name. Only the given high watermark remains.
    pub fn reset_checkpoints(&self, topic_partition: &TopicPartition, high_watermark: i64) -> Result<()> {
        let _replacing = lock(&self.replacing);
        let is_known = {
            let mut state = lock(&self.state);
            state.found.insert(topic_partition.clone());
            // Set the recovery point immediately. Otherwise the next checkpoint would omit this partition, although
            // `claim` may already have relied on an old checkpoint row with offset 0.
            let cell = CheckpointCell::default();
            cell.set_recovery_point(0);
            cell.high_watermark.store(high_watermark, Ordering::Relaxed);
            let old = state.cells.insert(topic_partition.clone(), Arc::new(cell));
            let was_missing = state.missing.remove(topic_partition).is_some();
            let has_row = |rows: &OffsetCheckpoint| rows.get(topic_partition).is_some_and(|offset| *offset > 0);
            was_missing || old.is_some_and(|old| old.contents().is_some()) || state.checkpoints.values().any(has_row)
        };
        if is_known {
            return self.write_changed();
        }
        // The removal of an earlier partition's entry may have failed on a full disk.
        let is_touched = lock(&self.touched).0.contains(topic_partition);
        if is_touched {
            self.write_manifest_of(None)
        } else {
            Ok(())
        }
    }
}

/// Reads a checkpoint. A missing or malformed one counts as empty: recovery then scans more, and loses nothing.
fn read_checkpoint(fs: &dyn LogFs, path: &Path, warn: &dyn Fn(&str)) -> OffsetCheckpoint {
    match fs.read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => OffsetCheckpoint::new(),
        Err(error) => {
            warn(&format!("{} was not read: {error}", path.display()));
            OffsetCheckpoint::new()
        }
        // Kafka creates these files empty, and fills some of them much later.
        Ok(content) if content.is_empty() => OffsetCheckpoint::new(),
        Ok(content) => checkpoint::decode_offsets(&String::from_utf8_lossy(&content)).unwrap_or_else(|reason| {
            warn(&format!("{} is malformed and was ignored: {reason}", path.display()));
            OffsetCheckpoint::new()
        }),
    }
}
