//! A segment's files: their names, the open log file, and the indexes of a closed segment.
//!
//! Files are opened on demand, and two caches shared by all partitions of a directory bound the open files and the
//! loaded indexes. Indexes have no checksum: one that is missing, has a wrong size or is out of order is rebuilt from
//! the log.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use ottla_record::batch::BatchHeader;

use crate::cache::{Cache, Evict, Part, Slot};
use crate::fs::{LogFile, LogFs, OpenMode};
use crate::index::{IndexEntries, IndexEntry};
use crate::integrity::Fault;
use crate::locking::lock_partition;
use crate::offset_index::OffsetEntry;
use crate::time_index::TimeEntry;
use crate::txn_index::{self, AbortedTxnRow};
use crate::walk::{Reach, Walk, WalkError};

/// Suffix of files that the cleaner is writing.
pub(crate) const CLEANED: &str = ".cleaned";
/// Suffix of complete cleaned files that are about to replace their sources.
pub(crate) const SWAP: &str = ".swap";

/// The file system and caches shared by all segments of a log directory.
#[derive(Debug)]
pub struct Files {
    /// The real or simulated file system.
    pub fs: Arc<dyn LogFs>,
    pub(crate) open: Arc<Cache>,
    pub(crate) indexes: Cache,
}

/// The greatest timestamp of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaxTimestamp {
    /// The timestamp in Unix ms; -1 if there is none.
    pub timestamp: i64,
    /// The last offset of the batch that has this timestamp.
    pub offset: i64,
}

impl MaxTimestamp {
    /// No record has a timestamp.
    pub const NONE: Self = Self {
        timestamp: -1,
        offset: -1,
    };
}

/// The files of one segment.
#[derive(Debug)]
pub struct Segment {
    dir: Arc<Path>,
    base_offset: i64,
    log: Slot<Arc<dyn LogFile>>,
    offset_index: Slot<Arc<IndexEntries<OffsetEntry>>>,
    time_index: Slot<Arc<IndexEntries<TimeEntry>>>,
    max_timestamp: OnceLock<MaxTimestamp>,
    /// Bit set (see `suffix_bit`) of the files that still have `.swap` names while the cleaner swaps the segment in.
    swap_names: AtomicU8,
    /// Whether the cleaner has replaced this segment. Files with this segment's names may then belong to the new
    /// segment.
    is_retired: AtomicBool,
    /// Held during a sync of the log file. True once one has failed.
    has_sync_failed: Mutex<bool>,
    /// The bytes from `unverified_from` to `unverified_end` were found on the disk, and have not been verified since.
    unverified_from: AtomicU32,
    unverified_end: AtomicU32,
    /// Whether the files were found on the disk, and have not been scanned since. Reads verify no index.
    needs_scan: AtomicBool,
}

fn suffix_bit(suffix: &str) -> u8 {
    match suffix {
        "log" => 1,
        OffsetEntry::SUFFIX => 2,
        TimeEntry::SUFFIX => 4,
        AbortedTxnRow::SUFFIX => 8,
        _ => 0,
    }
}

/// Returns the name of a segment file: `<base offset in 20 digits>.<suffix>`.
pub fn file_name(base_offset: i64, suffix: &str) -> String {
    format!("{base_offset:020}.{suffix}")
}

/// Parses a file name in a partition's directory into its offset and suffix.
pub(crate) fn parse_file_name(name: &str) -> Option<(i64, &str)> {
    let (digits, suffix) = name.split_once('.')?;
    let well_formed = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    well_formed
        .then(|| digits.parse().ok())
        .flatten()
        .map(|offset| (offset, suffix))
}

impl Segment {
    /// Creates the handle of the segment at `base_offset` in a partition's directory. Does no I/O.
    pub(crate) fn new(dir: Arc<Path>, base_offset: i64) -> Arc<Self> {
        Arc::new(Self {
            dir,
            base_offset,
            log: Slot::default(),
            offset_index: Slot::default(),
            time_index: Slot::default(),
            max_timestamp: OnceLock::new(),
            swap_names: AtomicU8::new(0),
            is_retired: AtomicBool::new(false),
            has_sync_failed: Mutex::new(false),
            unverified_from: AtomicU32::new(0),
            unverified_end: AtomicU32::new(0),
            needs_scan: AtomicBool::new(false),
        })
    }

    /// Creates the handle of a cleaned segment. Its files with the given `suffixes` have `.swap` names until
    /// `take_final_names` is called.
    pub(crate) fn new_swap(dir: Arc<Path>, base_offset: i64, suffixes: &[&str]) -> Arc<Self> {
        let segment = Self::new(dir, base_offset);
        let names = suffixes
            .iter()
            .map(|suffix| suffix_bit(suffix))
            .fold(0, |names, bit| names | bit);
        segment.swap_names.store(names, Ordering::Release);
        segment
    }

    /// Gives the `.swap` files their final names, starting with the log file. Other threads cannot open the files in
    /// the meantime. Can be retried after an error.
    pub(crate) fn take_final_names(&self, fs: &dyn LogFs) -> io::Result<()> {
        let _held = self.hold();
        for suffix in ["log", AbortedTxnRow::SUFFIX, TimeEntry::SUFFIX, OffsetEntry::SUFFIX] {
            let from = self.path(suffix);
            let names = self.swap_names.load(Ordering::Acquire);
            if names & suffix_bit(suffix) == 0 {
                continue;
            }
            match fs.rename(&from, &self.dir.join(file_name(self.base_offset, suffix))) {
                // An earlier call renamed the file although it reported an error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
            self.swap_names.store(names & !suffix_bit(suffix), Ordering::Release);
        }
        Ok(())
    }

    /// Marks the files as about to be removed. Open files and loaded indexes stay usable; other access fails with
    /// `NotFound`.
    pub(crate) fn retire(&self) {
        let _held = self.hold();
        self.is_retired.store(true, Ordering::Release);
    }

    /// Keeps other threads from opening the segment's files until the guard is dropped. The log file is locked last,
    /// because an index rebuild takes the locks in that order.
    fn hold(&self) -> impl Sized {
        (self.offset_index.hold(), self.time_index.hold(), self.log.hold())
    }

    fn check_not_retired(&self) -> io::Result<()> {
        if self.is_retired.load(Ordering::Acquire) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(())
    }

    /// Returns the offset that the segment's first record has or would have had.
    pub fn base_offset(&self) -> i64 {
        self.base_offset
    }

    /// Marks the first `size_bytes` as not verified.
    pub fn set_unverified(&self, size_bytes: u64) {
        self.unverified_from.store(0, Ordering::Relaxed);
        self.unverified_end.store(size_bytes as u32, Ordering::Relaxed);
        self.needs_scan.store(size_bytes > 0, Ordering::Relaxed);
    }

    /// Records that the first `size_bytes` and the indexes were verified.
    pub(crate) fn set_scanned(&self, size_bytes: u64) {
        self.set_verified(0..size_bytes);
        self.needs_scan.store(false, Ordering::Relaxed);
    }

    /// Returns whether the indexes or any records have not been verified since they were found on the disk.
    pub fn needs_scan(&self) -> bool {
        self.needs_scan.load(Ordering::Relaxed)
    }

    /// Records that `bytes` were verified. Only a prefix of the file is remembered.
    pub fn set_verified(&self, bytes: Range<u64>) {
        if bytes.start <= u64::from(self.unverified_from.load(Ordering::Relaxed)) {
            self.unverified_from.fetch_max(bytes.end as u32, Ordering::Relaxed);
        }
    }

    /// Returns whether any of `bytes` must be verified before it is served.
    pub fn is_unverified(&self, bytes: Range<u64>) -> bool {
        let from = u64::from(self.unverified_from.load(Ordering::Relaxed));
        let end = u64::from(self.unverified_end.load(Ordering::Relaxed));
        bytes.start.max(from) < bytes.end.min(end)
    }

    /// Returns the partition's directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of one of its files.
    pub fn path(&self, suffix: &str) -> PathBuf {
        let is_swap = self.swap_names.load(Ordering::Acquire) & suffix_bit(suffix) != 0;
        let end = if is_swap { SWAP } else { "" };
        self.dir.join(file_name(self.base_offset, suffix) + end)
    }

    /// Returns the open log file. With `create`, creates it if it is missing.
    pub fn file(self: &Arc<Self>, files: &Files, create: bool) -> io::Result<Arc<dyn LogFile>> {
        let mode = if create { OpenMode::Create } else { OpenMode::ReadWrite };
        let (file, opened) = self.log.get_or_fetch(|| {
            self.check_not_retired()?;
            files.fs.open(&self.path("log"), mode)
        })?;
        if opened {
            files.open.admit(Arc::downgrade(self), Part::Log, 1);
        }
        Ok(file)
    }

    /// Syncs the log file. If retention has removed it, makes the removal durable instead.
    ///
    /// The kernel reports a failed write-back to only one caller. So syncs take turns, and all after a failure fail.
    pub(crate) fn sync(self: &Arc<Self>, files: &Files) -> io::Result<()> {
        let file = match self.file(files, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return match files.fs.sync_dir(&self.dir) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    synced => synced,
                };
            }
            opened => opened?,
        };
        let mut has_failed = lock_partition(&self.has_sync_failed);
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the segment failed"));
        }
        file.sync_data().inspect_err(|_| *has_failed = true)
    }

    /// Returns the log file, if it is open.
    pub fn open_file(&self) -> Option<Arc<dyn LogFile>> {
        self.log.peek()
    }

    /// Returns the offset index, if it is in memory.
    pub fn loaded_offset_index(&self) -> Option<Arc<IndexEntries<OffsetEntry>>> {
        self.offset_index.peek()
    }

    /// Returns the offset index of a closed segment of `size_bytes`. Loads it on demand, and rebuilds it if it is
    /// invalid.
    pub fn offset_index(
        self: &Arc<Self>,
        files: &Files,
        size_bytes: u64,
        index_interval_bytes: u32,
    ) -> io::Result<Arc<IndexEntries<OffsetEntry>>> {
        let (index, loaded) = self.offset_index.get_or_fetch(|| {
            self.check_not_retired()?;
            match self
                .read_index(files)?
                .filter(|index: &IndexEntries<OffsetEntry>| index.is_sane(size_bytes))
            {
                Some(index) => Ok::<_, io::Error>(Arc::new(index)),
                None => Ok(Arc::new(self.rebuild(files, size_bytes, index_interval_bytes)?.offsets)),
            }
        })?;
        if loaded {
            files.indexes.admit(
                Arc::downgrade(self),
                Part::OffsetIndex,
                index.size_bytes() + size_of::<Self>(),
            );
        }
        Ok(index)
    }

    /// Returns the first `entries` of the active segment's offset index file. Later entries may be partially written.
    pub fn flushed_offset_index(
        self: &Arc<Self>,
        files: &Files,
        entries: usize,
    ) -> io::Result<Arc<IndexEntries<OffsetEntry>>> {
        let (index, loaded) = self.offset_index.get_or_fetch(|| {
            let mut bytes = self.read_if_there(files, OffsetEntry::SUFFIX)?;
            bytes.truncate(entries * OffsetEntry::SIZE_BYTES);
            // With an empty index, a lookup scans from the start of the segment.
            let index = IndexEntries::from_bytes(bytes)
                .filter(|index: &IndexEntries<OffsetEntry>| index.is_sane(u64::MAX))
                .unwrap_or_default();
            Ok::<_, io::Error>(Arc::new(index))
        })?;
        if loaded {
            files.indexes.admit(
                Arc::downgrade(self),
                Part::OffsetIndex,
                index.size_bytes() + size_of::<Self>(),
            );
        }
        Ok(index)
    }

    /// Returns the first `entries` of the active segment's time index file.
    pub fn flushed_time_index(
        self: &Arc<Self>,
        files: &Files,
        entries: usize,
    ) -> io::Result<Arc<IndexEntries<TimeEntry>>> {
        let (index, loaded) = self.time_index.get_or_fetch(|| {
            let mut bytes = self.read_if_there(files, TimeEntry::SUFFIX)?;
            bytes.truncate(entries * TimeEntry::SIZE_BYTES);
            let index = IndexEntries::from_bytes(bytes)
                .filter(IndexEntries::<TimeEntry>::is_sane)
                .unwrap_or_default();
            Ok::<_, io::Error>(Arc::new(index))
        })?;
        if loaded {
            files.indexes.admit(
                Arc::downgrade(self),
                Part::TimeIndex,
                index.size_bytes() + size_of::<Self>(),
            );
        }
        Ok(index)
    }

    /// Returns the time index, like `offset_index`.
    pub fn time_index(
        self: &Arc<Self>,
        files: &Files,
        size_bytes: u64,
        index_interval_bytes: u32,
    ) -> io::Result<Arc<IndexEntries<TimeEntry>>> {
        let (index, loaded) = self.time_index.get_or_fetch(|| {
            self.check_not_retired()?;
            match self.read_index(files)?.filter(IndexEntries::<TimeEntry>::is_sane) {
                Some(index) => Ok::<_, io::Error>(Arc::new(index)),
                None => Ok(Arc::new(self.rebuild(files, size_bytes, index_interval_bytes)?.times)),
            }
        })?;
        if loaded {
            files.indexes.admit(
                Arc::downgrade(self),
                Part::TimeIndex,
                index.size_bytes() + size_of::<Self>(),
            );
        }
        Ok(index)
    }

    /// Reads one of the segment's files. A missing file reads as empty; the writer removes an index file if writing its
    /// last entries fails.
    fn read_if_there(&self, files: &Files, suffix: &str) -> io::Result<Vec<u8>> {
        match files.fs.read(&self.path(suffix)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read,
        }
    }

    /// Reads the rows of the transaction index, if the file exists. Skips a partially written last row.
    pub fn aborted_rows(&self, files: &Files) -> io::Result<Vec<AbortedTxnRow>> {
        let mut bytes = self.read_if_there(files, AbortedTxnRow::SUFFIX)?;
        bytes.truncate(bytes.len() / AbortedTxnRow::SIZE_BYTES * AbortedTxnRow::SIZE_BYTES);
        match IndexEntries::<AbortedTxnRow>::from_bytes(bytes) {
            Some(rows) if rows.is_sane(self.base_offset) => Ok(rows.iter().collect()),
            _ => Err(Fault::error(self.base_offset, AbortedTxnRow::SUFFIX, "is corrupt")),
        }
    }

    /// Like `aborted_rows`, for a complete file whose rows must have this digest.
    pub fn verified_aborted_rows(&self, files: &Files, digest: u32) -> io::Result<Vec<AbortedTxnRow>> {
        let rows = self.aborted_rows(files)?;
        if txn_index::digest(0, rows.iter().copied()) != digest {
            return Err(Fault::error(self.base_offset, AbortedTxnRow::SUFFIX, "has changed"));
        }
        Ok(rows)
    }

    /// Returns the greatest timestamp of a closed segment, from the last entry of its time index.
    pub fn max_timestamp(
        self: &Arc<Self>,
        files: &Files,
        size_bytes: u64,
        index_interval_bytes: u32,
    ) -> io::Result<MaxTimestamp> {
        if let Some(found) = self.max_timestamp.get() {
            return Ok(*found);
        }
        let found = match self.time_index(files, size_bytes, index_interval_bytes)?.last() {
            Some(entry) => self.max_timestamp_of(entry),
            None => MaxTimestamp::NONE,
        };
        Ok(*self.max_timestamp.get_or_init(|| found))
    }

    /// Returns the greatest timestamp if it is cached.
    pub fn known_max_timestamp(&self) -> Option<MaxTimestamp> {
        self.max_timestamp.get().copied()
    }

    /// Caches the greatest timestamp when the segment is rolled or closed.
    pub(crate) fn set_max_timestamp(&self, found: MaxTimestamp) {
        // Only the first value is kept. If a segment roll is undone, the segment becomes active again with a new handle
        // that has no cached value; see `fresh_handle`.
        let _ = self.max_timestamp.set(found);
    }

    pub(crate) fn max_timestamp_of(&self, entry: TimeEntry) -> MaxTimestamp {
        MaxTimestamp {
            timestamp: entry.timestamp,
            offset: self.base_offset + i64::from(entry.relative_offset),
        }
    }

    /// Returns a new handle to the same files, with nothing cached.
    pub(crate) fn fresh_handle(&self) -> Arc<Self> {
        Self::new(Arc::clone(&self.dir), self.base_offset)
    }

    /// Invalidates the cached indexes, after their files have grown.
    pub(crate) fn invalidate_indexes(&self) {
        self.offset_index.clear();
        self.time_index.clear();
    }

    fn read_index<E: IndexEntry>(&self, files: &Files) -> io::Result<Option<IndexEntries<E>>> {
        match files.fs.read(&self.path(E::SUFFIX)) {
            Ok(bytes) => Ok(IndexEntries::from_bytes(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn rebuild(self: &Arc<Self>, files: &Files, size_bytes: u64, index_interval_bytes: u32) -> io::Result<Indexes> {
        let file = self.file(files, false)?;
        let mut indexes = IndexBuilder::new(self.base_offset, index_interval_bytes);
        let mut walk = Walk::new(&*file, 0, size_bytes);
        while let Some((position, header)) = walk.next_header()? {
            indexes.add(position as u32, header);
        }
        let indexes = indexes.finish();
        // Replace the files atomically and durably: this segment is not checked again, and a partial file could pass as
        // a valid index. Errors are ignored, so that reads still work on a full disk.
        let replace = |suffix, content| files.fs.replace(&self.path(suffix), content, true);
        let _ = replace(TimeEntry::SUFFIX, indexes.times.bytes_from(0))
            .and_then(|()| replace(OffsetEntry::SUFFIX, indexes.offsets.bytes_from(0)));
        Ok(indexes)
    }
}

impl Evict for Segment {
    fn evict(&self, part: Part) -> bool {
        match part {
            Part::Log => self.log.evict(),
            Part::OffsetIndex => self.offset_index.evict(),
            Part::TimeIndex => self.time_index.evict(),
        }
    }
}

/// The indexes of a segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Indexes {
    pub offsets: IndexEntries<OffsetEntry>,
    pub times: IndexEntries<TimeEntry>,
}

impl Indexes {
    /// Replaces both index files, the time index first. Startup resumes scanning at the last offset index entry, so all
    /// time index entries before that point must already be in their file.
    pub fn write(&self, fs: &dyn LogFs, segment: &Segment) -> io::Result<()> {
        write_whole(fs, &segment.path(TimeEntry::SUFFIX), self.times.bytes_from(0))?;
        write_whole(fs, &segment.path(OffsetEntry::SUFFIX), self.offsets.bytes_from(0))
    }
}

/// Replaces a file's content non-atomically. For files that can be rebuilt.
pub fn write_whole(fs: &dyn LogFs, path: &Path, content: &[u8]) -> io::Result<()> {
    let file = fs.open(path, OpenMode::Create)?;
    file.truncate(0)?;
    file.write_all_at(&[IoSlice::new(content)], 0)
}

/// Overwrites a file in place.
///
/// Truncating it first would make file systems flush it immediately (ext4's `auto_da_alloc`), which is too slow when
/// thousands of partitions start an epoch at every startup.
///
/// The first byte is set to an invalid value and written last, so that an interrupted call never leaves a mix of new
/// and old content that looks valid.
pub(crate) fn overwrite(fs: &dyn LogFs, path: &Path, content: &[u8]) -> io::Result<()> {
    let file = fs.open(path, OpenMode::Create)?;
    let size_bytes = file.size_bytes()?;
    let write = |bytes: &[u8], position| file.write_all_at(&[IoSlice::new(bytes)], position);
    let Some((first, rest)) = content.split_first().filter(|_| size_bytes > 0) else {
        return write(content, 0);
    };
    write(&[u8::MAX], 0)?;
    write(rest, 1)?;
    if size_bytes > content.len() as u64 {
        file.truncate(content.len() as u64)?;
    }
    write(&[*first], 0)
}

/// Removes a file if it exists.
pub(crate) fn remove_if_there(fs: &dyn LogFs, path: &Path) -> io::Result<()> {
    match fs.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Builds the same indexes as appending the batches one by one (Kafka: `LogSegment.append`, `recover`).
#[derive(Debug)]
pub(crate) struct IndexBuilder {
    pub indexes: Indexes,
    pub max_timestamp: MaxTimestamp,
    /// The first batch's greatest timestamp.
    pub first_timestamp: Option<i64>,
    pub bytes_since_entry: u32,
    /// The offset after the last batch.
    pub next_offset: Option<i64>,
    last_time: Option<TimeEntry>,
    base_offset: i64,
    index_interval_bytes: u32,
}

impl IndexBuilder {
    pub fn new(base_offset: i64, index_interval_bytes: u32) -> Self {
        Self {
            indexes: Indexes::default(),
            max_timestamp: MaxTimestamp::NONE,
            first_timestamp: None,
            bytes_since_entry: 0,
            next_offset: None,
            last_time: None,
            base_offset,
            index_interval_bytes,
        }
    }

    /// Continues existing indexes, which cover everything before the first added batch.
    pub fn continue_from(&mut self, last_time: Option<TimeEntry>, max_timestamp: MaxTimestamp) {
        self.last_time = last_time;
        self.max_timestamp = max_timestamp;
    }

    /// Indexes the batch at `position`.
    pub fn add(&mut self, position: u32, header: BatchHeader<'_>) {
        let last_offset = header.last_offset();
        self.next_offset = Some(last_offset + 1);
        self.first_timestamp.get_or_insert(header.max_timestamp());
        if header.max_timestamp() > self.max_timestamp.timestamp {
            self.max_timestamp = MaxTimestamp {
                timestamp: header.max_timestamp(),
                offset: last_offset,
            };
        }
        if self.bytes_since_entry > self.index_interval_bytes {
            let relative_offset = (last_offset - self.base_offset) as u32;
            self.indexes.offsets.push(OffsetEntry {
                relative_offset,
                position,
            });
            self.add_time();
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry += header.size_bytes() as u32;
    }

    fn add_time(&mut self) {
        if let Some(entry) = time_entry(self.last_time, self.max_timestamp, self.base_offset) {
            self.last_time = Some(entry);
            self.indexes.times.push(entry);
        }
    }

    /// Adds the final time entry of a rolled or closed segment, and returns the indexes.
    pub fn finish(mut self) -> Indexes {
        self.add_time();
        self.indexes
    }
}

/// Returns the entry to append to a time index, or `None` if the greatest timestamp has not increased since the `last`
/// entry.
pub(crate) fn time_entry(last: Option<TimeEntry>, max: MaxTimestamp, base_offset: i64) -> Option<TimeEntry> {
    let last_timestamp = last.map_or(-1, |last| last.timestamp);
    (max.timestamp > last_timestamp).then(|| TimeEntry {
        timestamp: max.timestamp,
        relative_offset: (max.offset - base_offset) as u32,
    })
}

/// Returns the position of the first batch at or after `position` whose last offset is at or above `offset`.
pub fn find_offset(
    reach: Reach,
    file: &dyn LogFile,
    position: u64,
    end: u64,
    offset: i64,
) -> Result<Option<u64>, WalkError> {
    let mut walk = Walk::within(reach, file, position, end);
    while let Some((position, header)) = walk.next_header()? {
        if header.last_offset() >= offset {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

/// Like `find_offset`, from a position that an index has for `offset`. Fails with a `Fault` if the batch there begins
/// after `offset`, because a wrong entry would skip records.
pub fn find_indexed_offset(
    reach: Reach,
    file: &dyn LogFile,
    bytes: Range<u64>,
    base_offset: i64,
    offset: i64,
) -> io::Result<Option<u64>> {
    let mut walk = Walk::within(reach, file, bytes.start, bytes.end);
    while let Some((position, header)) = walk.next_header()? {
        if position == bytes.start && position > 0 && header.base_offset() > offset {
            return Err(Fault::error(
                base_offset,
                OffsetEntry::SUFFIX,
                "does not match the records",
            ));
        }
        if header.last_offset() >= offset {
            return Ok(Some(position));
        }
    }
    Ok(None)
}
