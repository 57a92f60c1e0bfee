//! Separates the sound batches of a corrupt segment from the rest, and puts copies of lost batches back.
//!
//! Either way a segment file is replaced as a whole, so every other part of the broker can rely on a segment that holds
//! only valid batches. The replacement is complete and durable before it gets the suffix `SALVAGED` or `FILLED`. From
//! then on, `temp_files` finishes the job after a crash.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;

use ottla_record::batch::{BATCH_OVERHEAD, BatchError, MAGIC};

use crate::corruption::{find_batch, later_magic};
use crate::fs::{LogFile, LogFs, OpenMode};
use crate::index::IndexEntry;
use crate::integrity::{Fault, Rules};
use crate::manifest::CorruptRange;
use crate::offset_index::OffsetEntry;
use crate::repair::base_offsets;
use crate::segment::{Files, file_name, find_offset, parse_file_name, remove_if_there};
use crate::time_index::TimeEntry;
use crate::walk::{Reach, Walk, WalkError};

/// The folder in a partition's directory that keeps corrupt segment files until they are repaired.
pub const CORRUPT_DIR: &str = "corrupt";
/// Suffix of the sound part of a segment, whose original is to be kept.
pub(crate) const SALVAGED: &str = "log.salvaged";
/// Suffix of a segment with repaired batches, whose original is not needed.
pub(crate) const FILLED: &str = "log.filled";
const COPY_BYTES: u64 = 1 << 20;

/// Batches with valid checksums that follow each other in the file and in their offsets.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub bytes: Range<u64>,
    pub offsets: Range<i64>,
    is_single: bool,
    /// The header of a compressed v0 or v1 message holds only the last offset.
    is_legacy: bool,
}

/// The sound parts of a segment file.
#[derive(Debug, Default)]
pub(crate) struct Inspection {
    pub runs: Vec<Run>,
    /// The position of each batch that was rejected, with the reason.
    faults: Vec<(u64, String)>,
    /// The position, base offset and magic byte of the last batch that looks like one of a later format.
    pub later_format: Option<(u64, i64, u8)>,
    size_bytes: u64,
}

impl Inspection {
    /// Reads a whole segment file, whose batches must lie within `offsets`.
    pub fn of(file: &dyn LogFile, offsets: &Range<i64>, rules: &Rules) -> io::Result<Self> {
        let mut inspection = Self {
            size_bytes: file.size_bytes()?,
            ..Self::default()
        };
        let mut from = Some(0);
        while let Some(position) = from {
            from = inspection.read_from(file, position, offsets, rules)?;
        }
        for run in std::mem::take(&mut inspection.runs) {
            inspection.place(run, offsets.start, rules);
        }
        Ok(inspection)
    }

    /// Collects runs up to the next invalid bytes. Returns the position of the first valid batch after those.
    fn read_from(
        &mut self,
        file: &dyn LogFile,
        from: u64,
        offsets: &Range<i64>,
        rules: &Rules,
    ) -> io::Result<Option<u64>> {
        let mut walk = Walk::new(file, from, self.size_bytes);
        loop {
            let (position, batch) = match walk.next_batch() {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(None),
                Err(WalkError::Io(error)) => return Err(error),
                Err(WalkError::Bad { position, error }) => {
                    self.faults.push((position, error.to_string()));
                    let mut head = [0; BATCH_OVERHEAD];
                    file.read_at(&mut head, position)?;
                    if let Some((magic, offset)) = later_magic(&head, offsets.start).zip(head.first_chunk()) {
                        self.later_format = Some((position, i64::from_be_bytes(*offset), magic));
                    }
                    return self.resume_after(file, position, &error, offsets.start);
                }
            };
            let base_offset = batch.base_offset();
            let is_inside = offsets.contains(&base_offset) && (base_offset..offsets.end).contains(&batch.last_offset());
            let outside = (!is_inside).then(|| format!("base offset {base_offset} is outside the segment"));
            if let Some(reason) = outside.or_else(|| rules.wrong_epoch(*batch)) {
                self.faults.push((position, reason));
                continue;
            }
            let end = position + batch.size_bytes() as u64;
            match self.runs.last_mut() {
                Some(last) if last.bytes.end == position && last.offsets.end == base_offset => {
                    last.bytes.end = end;
                    last.offsets.end = batch.next_offset();
                    last.is_single = false;
                }
                _ => self.runs.push(Run {
                    bytes: position..end,
                    offsets: base_offset..batch.next_offset(),
                    is_single: true,
                    is_legacy: batch.magic() < MAGIC,
                }),
            }
        }
    }

    fn resume_after(
        &self,
        file: &dyn LogFile,
        bad_at: u64,
        error: &BatchError,
        base_offset: i64,
    ) -> io::Result<Option<u64>> {
        // Prefer the batch's own length to a search, which could find a batch that is only the value of a record.
        let mut walk = Walk::new(file, bad_at, self.size_bytes);
        if matches!(error, BatchError::CrcMismatch { .. }) && walk.next_header().is_ok() {
            let position = walk.position();
            if walk.next_batch().is_ok() {
                return Ok(Some(position));
            }
        }
        find_batch(file, bad_at + 1, self.size_bytes, base_offset, &|_| ())
    }

    /// Keeps a run unless its offsets contradict its neighbours'. A wrong base offset makes a run of a single batch.
    fn place(&mut self, run: Run, base_offset: i64, rules: &Rules) {
        let end_of = |run: Option<&Run>| run.map_or((0, base_offset), |run| (run.bytes.end, run.offsets.end));
        let (position, next_offset) = end_of(self.runs.last());
        if run.offsets.start >= next_offset {
            let is_gap_valid = run.is_legacy || rules.allows_gap(next_offset..run.offsets.start);
            if run.is_single && run.bytes.start == position && !is_gap_valid {
                self.reject(&run);
            } else {
                self.runs.push(run);
            }
            return;
        }
        // Where gaps are valid, either this run is too low or the previous one too high. If both are possible, neither
        // can be served.
        let (_, before_previous) = end_of(self.runs.iter().nth_back(1));
        let could_fit = |previous: &mut Run| {
            let span = previous.offsets.end - previous.offsets.start;
            previous.is_single && before_previous + span <= run.offsets.start
        };
        let previous = self.runs.pop_if(could_fit);
        if let Some(previous) = &previous {
            self.reject(previous);
        }
        if previous.is_some() && !run.is_single {
            self.runs.push(run);
        } else {
            self.reject(&run);
        }
    }

    fn reject(&mut self, run: &Run) {
        let reason = format!("base offset {} is out of order", run.offsets.start);
        self.faults.push((run.bytes.start, reason));
    }

    /// Returns whether the file holds nothing but its runs.
    pub fn is_whole(&self) -> bool {
        self.runs.iter().map(|run| run.bytes.end - run.bytes.start).sum::<u64>() == self.size_bytes
    }

    /// Returns whether invalid bytes follow the last run.
    pub fn has_bad_end(&self) -> bool {
        self.runs.last().map_or(0, |run| run.bytes.end) < self.size_bytes
    }

    /// Returns the lost parts of `offsets`, which start at the segment's base offset. With `is_short`, the file is
    /// known to have been longer.
    pub fn lost(&self, offsets: Range<i64>, is_short: bool, rules: &Rules) -> Vec<CorruptRange> {
        let name = file_name(offsets.start, "log");
        let end = Run {
            bytes: self.size_bytes..self.size_bytes,
            offsets: offsets.end..offsets.end,
            is_single: false,
            is_legacy: false,
        };
        let mut lost = Vec::new();
        let (mut position, mut next_offset) = (0, offsets.start);
        for run in self.runs.iter().chain([&end]) {
            let gap = next_offset..run.offsets.start;
            let is_cut_here = is_short && run.bytes.is_empty();
            let is_gap_valid = run.is_legacy || rules.allows_gap(gap.clone());
            if !gap.is_empty() && (position < run.bytes.start || is_cut_here || !is_gap_valid) {
                let fault = self.faults.iter().find(|(at, _)| *at == position);
                lost.push(CorruptRange {
                    first_offset: gap.start,
                    end_offset: gap.end,
                    reason: match fault {
                        Some((_, reason)) => format!("{name} is corrupt at byte {position}: {reason}"),
                        None if self.size_bytes == 0 => format!("{name} is missing or empty"),
                        None => format!("{name} lacks them at byte {position}"),
                    },
                });
            }
            (position, next_offset) = (run.bytes.end, run.offsets.end);
        }
        lost
    }
}

/// Replaces a segment file by these byte ranges of other files. `suffix` is `SALVAGED` or `FILLED`.
pub(crate) fn replace<'f>(
    fs: &dyn LogFs,
    dir: &Path,
    base_offset: i64,
    suffix: &str,
    parts: impl IntoIterator<Item = (&'f dyn LogFile, Range<u64>)>,
) -> io::Result<()> {
    let parts: Vec<_> = parts.into_iter().collect();
    // A log that cannot be opened is retried every few seconds, and each attempt would fill the disk for a moment.
    if fs.available_bytes(dir)? < parts.iter().map(|(_, bytes)| bytes.end - bytes.start).sum() {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    let temporary = dir.join(file_name(base_offset, suffix) + ".tmp");
    let write = || {
        let file = fs.open(&temporary, OpenMode::Create)?;
        file.truncate(0)?;
        let (mut written_bytes, mut buffer) = (0, Vec::new());
        for (source, bytes) in parts {
            for position in bytes.clone().step_by(COPY_BYTES as usize) {
                buffer.resize(COPY_BYTES.min(bytes.end - position) as usize, 0);
                source.read_exact_at(&mut buffer, position)?;
                file.write_all_at(&[IoSlice::new(&buffer)], written_bytes)?;
                written_bytes += buffer.len() as u64;
            }
        }
        i32::try_from(written_bytes).map_err(|_| io::Error::other("the segment would exceed 2 GiB"))?;
        file.sync_data()
    };
    // A partial copy must not keep a full disk full.
    write().inspect_err(|_| drop(fs.remove_file(&temporary)))?;
    fs.rename(&temporary, &dir.join(file_name(base_offset, suffix)))?;
    fs.sync_dir(dir)?;
    finish_replacing(fs, dir, base_offset, suffix)
}

/// Gives a complete replacement the segment's name. The transaction index stays: it may know of lost abort markers.
pub(crate) fn finish_replacing(fs: &dyn LogFs, dir: &Path, base_offset: i64, suffix: &str) -> io::Result<()> {
    if suffix == SALVAGED {
        keep_original(fs, dir, base_offset)?;
    }
    remove_indexes(fs, dir, base_offset)?;
    fs.rename(
        &dir.join(file_name(base_offset, suffix)),
        &dir.join(file_name(base_offset, "log")),
    )?;
    fs.sync_dir(dir)
}

/// Durably removes the offset and time index of a segment, so that they are rebuilt.
pub(crate) fn remove_indexes(fs: &dyn LogFs, dir: &Path, base_offset: i64) -> io::Result<()> {
    for suffix in [OffsetEntry::SUFFIX, TimeEntry::SUFFIX] {
        remove_if_there(fs, &dir.join(file_name(base_offset, suffix)))?;
    }
    fs.sync_dir(dir)
}

/// Moves a segment file to `CORRUPT_DIR`, if it still exists.
pub(crate) fn keep_original(fs: &dyn LogFs, dir: &Path, base_offset: i64) -> io::Result<()> {
    let kept = dir.join(CORRUPT_DIR);
    fs.create_dir_all(&kept)?;
    fs.sync_dir(dir)?;
    let name = file_name(base_offset, &format!("{}.log", fs.read_dir(&kept)?.len()));
    let mut to = kept.join(name);
    while fs.file_size_bytes(&to).is_ok() {
        to.set_extension("0.log");
    }
    match fs.rename(&dir.join(file_name(base_offset, "log")), &to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs.sync_dir(&kept).and_then(|()| fs.sync_dir(dir)),
    }
}

/// Verified batches from another replica, for offsets that this log has lost.
#[derive(Debug)]
pub struct Patch<'f> {
    file: &'f dyn LogFile,
    size_bytes: u64,
    offsets: Range<i64>,
    /// Whether some of the offsets have no batch.
    pub has_gaps: bool,
    /// Whether a batch belongs to a transaction.
    pub has_transactions: bool,
}

impl<'f> Patch<'f> {
    /// Verifies that the first `size_bytes` of `file` are batches within `offsets`, of this log's leader epochs.
    ///
    /// # Errors
    /// `InvalidData`, or an I/O error.
    pub fn verify(file: &'f dyn LogFile, size_bytes: u64, offsets: Range<i64>, rules: &Rules) -> io::Result<Self> {
        let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        let (mut next_offset, mut has_gaps, mut has_transactions) = (offsets.start, false, false);
        let mut walk = Walk::new(file, 0, size_bytes);
        while let Some((position, batch)) = walk.next_batch()? {
            // The log start offset may lie inside a batch.
            let is_first_of_log = position == 0 && offsets.start == rules.log_start_offset;
            let is_ordered = batch.base_offset() >= next_offset || is_first_of_log;
            if !is_ordered || !(next_offset..offsets.end).contains(&batch.last_offset()) {
                return Err(invalid(format!("base offset {} is out of order", batch.base_offset())));
            }
            if let Some(reason) = rules.wrong_epoch(*batch) {
                return Err(invalid(reason));
            }
            has_gaps |= batch.base_offset() > next_offset;
            has_transactions |= batch.is_transactional();
            next_offset = batch.next_offset();
        }
        Ok(Self {
            file,
            size_bytes,
            has_gaps: has_gaps || next_offset < offsets.end,
            has_transactions,
            offsets,
        })
    }

    /// Writes the batches into the segments of a log that is not being served.
    ///
    /// # Errors
    /// An I/O error. Each segment is then either changed or not, and the call can be repeated.
    pub fn apply(&self, files: &Files, dir: &Path) -> io::Result<()> {
        let fs = &*files.fs;
        let bases = base_offsets(files, dir)?;
        let mut from = 0;
        for (number, &base_offset) in bases.iter().enumerate() {
            let end_offset = bases.get(number + 1).copied().unwrap_or(i64::MAX);
            if end_offset <= self.offsets.start {
                continue;
            }
            let copied = from..position_of(self.file, from..self.size_bytes, end_offset)?;
            from = copied.end;
            let mut walk = Walk::new(self.file, copied.start, copied.end);
            match walk.next_header()? {
                None => continue,
                Some((_, first)) if first.base_offset() < base_offset => {
                    return Err(Fault::error(base_offset, "log", "begins inside a batch of the copy"));
                }
                Some(_) => {}
            }
            let old = fs.open(&dir.join(file_name(base_offset, "log")), OpenMode::Read)?;
            let size_bytes = old.size_bytes()?;
            let before = 0..position_of(&*old, 0..size_bytes, self.offsets.start)?;
            let after = position_of(&*old, before.end..size_bytes, self.offsets.end)?..size_bytes;
            replace(
                fs,
                dir,
                base_offset,
                FILLED,
                [(&*old, before), (self.file, copied), (&*old, after)],
            )?;
        }
        Ok(())
    }

    /// Removes the corrupt originals of the segments that these batches have completed. `corrupt` is what the log
    /// still lacks. The originals stay if the copy has gaps, because they may have the only bytes of those offsets.
    ///
    /// # Errors
    /// An I/O error.
    pub fn remove_originals(&self, files: &Files, dir: &Path, corrupt: &[CorruptRange]) -> io::Result<()> {
        let kept = dir.join(CORRUPT_DIR);
        let originals = match files.fs.read_dir(&kept) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed?,
        };
        let bases = base_offsets(files, dir)?;
        for (number, &base_offset) in bases.iter().enumerate() {
            let offsets = base_offset..bases.get(number + 1).copied().unwrap_or(i64::MAX);
            let is_patched = offsets.start < self.offsets.end && self.offsets.start < offsets.end;
            let is_complete = corrupt.iter().all(|range| range.within(offsets.clone()).is_none());
            if is_patched && is_complete && !self.has_gaps {
                let prefix = file_name(base_offset, "");
                for original in originals.iter().filter(|original| original.name.starts_with(&prefix)) {
                    files.fs.remove_file(&kept.join(&original.name))?;
                }
            }
        }
        Ok(())
    }

    /// Removes the producer snapshots that may have been computed without these batches.
    ///
    /// # Errors
    /// An I/O error.
    pub fn remove_later_snapshots(&self, files: &Files, dir: &Path) -> io::Result<()> {
        for entry in files.fs.read_dir(dir)? {
            if matches!(parse_file_name(&entry.name), Some((offset, "snapshot")) if offset > self.offsets.start) {
                files.fs.remove_file(&dir.join(entry.name))?;
            }
        }
        files.fs.sync_dir(dir)
    }
}

/// Returns the position of the first batch in `bytes` that ends after `offset`, or else the end of `bytes`.
fn position_of(file: &dyn LogFile, bytes: Range<u64>, offset: i64) -> io::Result<u64> {
    Ok(find_offset(Reach::Disk, file, bytes.start, bytes.end, offset)?.unwrap_or(bytes.end))
}
