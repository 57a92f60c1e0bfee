//! Changes to the files of a log that is not being served: truncation, and rewriting unsynced data.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use crate::epoch_cache;
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::index::{IndexEntries, IndexEntry};
use crate::offset_index::OffsetEntry;
use crate::segment::{Files, Segment, find_offset, parse_file_name, remove_if_there, write_whole};
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;
use crate::walk::{Reach, Walk};

pub(crate) const COPY_BYTES: usize = 1 << 20;

/// Returns the base offsets of the segments in a directory, ascending.
pub(crate) fn base_offsets(files: &Files, dir: &Path) -> io::Result<Vec<i64>> {
    let mut found: Vec<i64> = files
        .fs
        .read_dir(dir)?
        .iter()
        .filter_map(|entry| parse_file_name(&entry.name).filter(|(_, suffix)| *suffix == "log"))
        .map(|(base_offset, _)| base_offset)
        .collect();
    found.sort_unstable();
    Ok(found)
}

/// Rewrites and syncs everything above the recovery point.
///
/// After a failed sync, the kernel marks pages as clean that never reached the disk. A later sync covers them only if
/// they are written again.
///
/// # Errors
/// `Storage`.
pub fn rewrite_unsynced(files: &Files, dir: &Path, recovery_point: i64) -> Result<()> {
    let rewrite = || {
        let bases = base_offsets(files, dir)?;
        let first = bases.partition_point(|base| *base <= recovery_point).saturating_sub(1);
        let mut buffer = vec![0; COPY_BYTES];
        for base_offset in &bases[first..] {
            let segment = Segment::new(dir.into(), *base_offset);
            let file = files.fs.open(&segment.path("log"), OpenMode::ReadWrite)?;
            let mut position = 0;
            loop {
                let read = file.read_at(&mut buffer, position)?;
                if read == 0 {
                    break;
                }
                file.write_all_at(&[IoSlice::new(&buffer[..read])], position)?;
                position += read as u64;
            }
            file.sync_data()?;
        }
        Ok(())
    };
    rewrite().map_err(Error::storage("rewriting unsynced data"))
}

/// Returns the offset at which the records of a log would end after `truncate_at`. That is less than `offset` inside a
/// batch, or after a gap.
///
/// # Errors
/// `Storage`.
pub fn end_after_truncation(files: &Files, dir: &Arc<Path>, offset: i64) -> Result<i64> {
    let find = || {
        let bases = base_offsets(files, dir)?;
        let Some(&base_offset) = bases.iter().rfind(|base| **base <= offset) else {
            return Ok(offset);
        };
        let segment = Segment::new(Arc::clone(dir), base_offset);
        let file = files.fs.open(&segment.path("log"), OpenMode::Read)?;
        let index = read_index::<OffsetEntry>(files, &segment)?.unwrap_or_default();
        let from = u64::from(index.position_for(offset - 1 - base_offset));
        let (mut walk, mut end_offset) = (Walk::new(&*file, from, file.size_bytes()?), base_offset);
        while let Some((_, header)) = walk.next_header()?.filter(|(_, header)| header.last_offset() < offset) {
            end_offset = header.next_offset();
        }
        Ok(end_offset)
    };
    find().map_err(Error::storage("truncating a log"))
}

/// Truncates a log to `offset`, or to the start of the batch that contains it. The segment that contains the offset is
/// kept even if it is empty, because its name preserves the log end offset.
///
/// # Errors
/// `Storage`.
pub fn truncate_at(files: &Files, dir: &Arc<Path>, offset: i64) -> Result<()> {
    let cut = || {
        let bases = base_offsets(files, dir)?;
        let kept = bases.partition_point(|base| *base <= offset).max(1);
        // Remove the newest segment first, so that a crash leaves no gap in the log.
        for base_offset in bases.iter().skip(kept).rev() {
            let segment = Segment::new(Arc::clone(dir), *base_offset);
            for suffix in [
                "log",
                OffsetEntry::SUFFIX,
                TimeEntry::SUFFIX,
                AbortedTxnRow::SUFFIX,
                "snapshot",
            ] {
                remove_if_there(&*files.fs, &segment.path(suffix))?;
            }
        }
        let Some(base_offset) = bases.get(kept - 1) else {
            return Ok(());
        };
        let segment = Segment::new(Arc::clone(dir), *base_offset);
        let file = files.fs.open(&segment.path("log"), OpenMode::ReadWrite)?;
        let size_bytes = file.size_bytes()?;
        let relative_offset = offset - base_offset;
        truncate_index::<OffsetEntry>(files, &segment, |entry| {
            i64::from(entry.relative_offset) < relative_offset
        })?;
        truncate_index::<TimeEntry>(files, &segment, |entry| {
            i64::from(entry.relative_offset) < relative_offset
        })?;
        truncate_index::<AbortedTxnRow>(files, &segment, |row| row.last_offset < offset)?;
        let index = read_index::<OffsetEntry>(files, &segment)?.unwrap_or_default();
        let from = u64::from(index.position_for(relative_offset));
        if let Some(position) = find_offset(Reach::Disk, &*file, from, size_bytes, offset)? {
            file.truncate(position)?;
        }
        // Sync the truncation. Otherwise the truncated batches could reappear after a power failure, at the end of
        // newly appended records, and be mistaken for part of the log.
        file.sync_data()?;
        files.fs.sync_dir(dir)
    };
    cut().map_err(Error::storage("truncating a log"))
}

/// Removes all segments of a log, newest first, and its producer snapshots and leader epochs.
///
/// # Errors
/// `Storage`.
pub fn remove_all(files: &Files, dir: &Path) -> Result<()> {
    let remove = || {
        let fs = &files.fs;
        let mut names: Vec<String> = fs.read_dir(dir)?.into_iter().map(|entry| entry.name).collect();
        names.retain(|name| parse_file_name(name).is_some());
        names.sort_unstable_by(|a, b| b.cmp(a));
        for name in names {
            remove_if_there(&**fs, &dir.join(name))?;
        }
        remove_if_there(&**fs, &dir.join(epoch_cache::FILE_NAME))?;
        fs.sync_dir(dir)
    };
    remove().map_err(Error::storage("removing the records of a log"))
}

pub(crate) fn read_index<E: IndexEntry>(files: &Files, segment: &Segment) -> io::Result<Option<IndexEntries<E>>> {
    match files.fs.read(&segment.path(E::SUFFIX)) {
        Ok(mut bytes) => {
            bytes.truncate(bytes.len() / E::SIZE_BYTES * E::SIZE_BYTES);
            Ok(IndexEntries::from_bytes(bytes))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn truncate_index<E: IndexEntry>(files: &Files, segment: &Segment, is_kept: impl Fn(&E) -> bool) -> io::Result<()> {
    let Some(mut entries) = read_index::<E>(files, segment)? else {
        return Ok(());
    };
    let kept = entries.iter().take_while(is_kept).count();
    entries.truncate(kept);
    write_whole(&*files.fs, &segment.path(E::SUFFIX), entries.bytes_from(0))
}
