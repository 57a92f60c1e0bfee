//! Crash-safe replacement of source segments by a cleaned segment: a crash leaves either the old or the new data.
//!
//! 1. The `.cleaned` files are completed and synced. After a crash before the end of step 2, startup removes them.
//! 2. They are renamed to `.swap`, and the directory is synced. From here on, startup completes the swap
//!    (`temp_files`).
//! 3. The new segment replaces the old ones in memory. Readers of an old segment keep its open file, or retry.
//! 4. The old files are removed and the directory is synced, so that none can reappear next to the new segment.
//! 5. The new files get their final names.
//!
//! Kafka does the same (`LocalLog.replaceSegments`) without the directory syncs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::index::IndexEntry;
use crate::offset_index::OffsetEntry;
use crate::segment::{CLEANED, Files, SWAP, Segment, file_name};
use crate::time_index::TimeEntry;
use crate::txn_index::AbortedTxnRow;

/// The suffixes of a segment's files, in renaming order. The log file comes last, because renaming it from `.cleaned`
/// to `.swap` commits the swap.
const SUFFIXES: [&str; 4] = [OffsetEntry::SUFFIX, TimeEntry::SUFFIX, AbortedTxnRow::SUFFIX, "log"];

/// A complete and durable new segment, under `.cleaned` names.
#[derive(Debug)]
pub struct CleanedGroup {
    pub(crate) dir: Arc<Path>,
    /// Base offset of the first source segment.
    pub base_offset: i64,
    /// The segments that it replaces.
    pub sources: Vec<Arc<Segment>>,
    /// Size of the new `.log` file.
    pub size_bytes: u64,
    /// Whether it has a transaction index.
    pub has_aborted: bool,
    /// See `txn_index::digest`.
    pub aborted_digest: u32,
    /// The offset at which the last source segment ends.
    pub end_offset: i64,
    /// Whether the source segments' files have been removed. From then on, any file with a source's name belongs to the
    /// new segment.
    pub(crate) sources_are_removed: bool,
}

fn path(dir: &Path, base_offset: i64, suffix: &str, end: &str) -> PathBuf {
    dir.join(file_name(base_offset, suffix) + end)
}

fn remove(files: &Files, path: &Path) -> io::Result<()> {
    match files.fs.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes the files of a segment that have the additional suffix `end`.
pub(crate) fn remove_files(files: &Files, dir: &Path, base_offset: i64, end: &str) -> io::Result<()> {
    SUFFIXES
        .iter()
        .try_for_each(|suffix| remove(files, &path(dir, base_offset, suffix, end)))
}

impl CleanedGroup {
    /// Renames the `.cleaned` files to `.swap` (step 2 in the module documentation). The returned segment reads the
    /// `.swap` files.
    pub fn begin(&self, files: &Files) -> io::Result<Arc<Segment>> {
        let mut suffixes = SUFFIXES.to_vec();
        suffixes.retain(|suffix| *suffix != AbortedTxnRow::SUFFIX || self.has_aborted);
        for suffix in &suffixes {
            let from = path(&self.dir, self.base_offset, suffix, CLEANED);
            files
                .fs
                .rename(&from, &path(&self.dir, self.base_offset, suffix, SWAP))?;
        }
        files.fs.sync_dir(&self.dir)?;
        Ok(Segment::new_swap(Arc::clone(&self.dir), self.base_offset, &suffixes))
    }

    /// Reverts `begin` by removing the new segment's files. Used if the source segments have changed in the meantime.
    ///
    /// The indexes are removed first, and the removal is synced. Otherwise the next startup could use them as the
    /// indexes of the old log file.
    pub fn undo(&self, files: &Files) -> io::Result<()> {
        for suffix in &SUFFIXES[..3] {
            remove(files, &path(&self.dir, self.base_offset, suffix, SWAP))?;
        }
        files.fs.sync_dir(&self.dir)?;
        remove(files, &path(&self.dir, self.base_offset, "log", SWAP))?;
        remove_files(files, &self.dir, self.base_offset, CLEANED)
    }

    /// Removes the source segments' files and gives the new files their final names (steps 4 and 5 in the module
    /// documentation). Call it after the new segment has replaced the old ones in memory. Can be retried after an
    /// error.
    pub fn finish(&mut self, files: &Files, new: &Segment) -> io::Result<()> {
        if !self.sources_are_removed {
            for source in &self.sources {
                // From now on, opening any file of this source segment fails with `NotFound`.
                source.retire();
                remove_files(files, &self.dir, source.base_offset(), "")?;
                if source.base_offset() != self.base_offset {
                    remove(files, &path(&self.dir, source.base_offset(), "snapshot", ""))?;
                }
            }
            files.fs.sync_dir(&self.dir)?;
            self.sources_are_removed = true;
        }
        new.take_final_names(&*files.fs)?;
        files.fs.sync_dir(&self.dir)
    }
}
