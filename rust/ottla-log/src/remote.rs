//! The byte-level work for logs in an object store: building objects, checking downloaded chunks, and compaction.
//!
//! An object holds batches as they are on disk. It is divided into chunks, each with a checksum, which are the unit of
//! downloads. This module makes no request: the control plane talks to the store.

mod chunk;
mod compaction;
mod upload;

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub use chunk::Chunk;
pub use compaction::Compaction;
pub use upload::{ChunkSummary, FileRange, ObjectSummary, Upload, whole_batches};

use crate::epoch_cache::{self, EpochCache};
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::index::{IndexEntries, IndexEntry};
use crate::log::{ClosedSegment, GAPS_FILE, read_batch_info};
use crate::offset_index::OffsetEntry;
use crate::producer_state::ProducerState;
use crate::segment::{Files, Segment, file_name, remove_if_there};
use crate::time_index::TimeEntry;
use crate::txn_index::{self, AbortedTxnRow};
use crate::walk::Walk;

/// Writes the files of a log that is empty at `offset`, into a directory without segments.
///
/// The segment file comes last. After a crash before that, recovery finds an empty log at offset 0.
///
/// # Errors
/// `Storage`.
pub fn write_empty_log(
    files: &Files,
    dir: &Path,
    offset: i64,
    producers: &ProducerState,
    epochs: &EpochCache,
) -> Result<()> {
    let write = |name: &str, content: &[u8]| -> io::Result<()> {
        let file = files.fs.open(&dir.join(name), OpenMode::Create)?;
        if !content.is_empty() {
            file.write_all_at(&[IoSlice::new(content)], 0)?;
            file.sync_data()?;
        }
        files.fs.sync_dir(dir)
    };
    if offset == 0 {
        return Ok(());
    }
    write(&file_name(offset, "snapshot"), &producers.encode_snapshot())
        .and_then(|()| write(epoch_cache::FILE_NAME, epochs.encode().as_bytes()))
        .and_then(|()| write(&file_name(offset, "log"), &[]))
        .map_err(Error::storage("restarting a log"))
}

/// Writes the batches of `chunks` that end in `offsets` as a durable segment. Its indexes are built on first use.
///
/// # Errors
/// An I/O error, or `InvalidData` if the batches are too far apart for one segment.
pub fn write_recalled_segment(
    files: &Files,
    dir: &Arc<Path>,
    offsets: Range<i64>,
    chunks: &[Arc<Chunk>],
    aborted: &[AbortedTxnRow],
) -> io::Result<ClosedSegment> {
    let (fs, segment) = (&*files.fs, Segment::new(Arc::clone(dir), offsets.start));
    let mut content = Vec::new();
    for chunk in chunks {
        let batches = whole_batches(chunk.bytes()).take_while(|(last_offset, _)| *last_offset < offsets.end);
        if let Some((last_offset, end)) = batches.last() {
            i32::try_from(last_offset - offsets.start).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
            content.extend_from_slice(&chunk.bytes()[..end]);
        }
    }
    let mut rows = IndexEntries::default();
    for row in aborted.iter().filter(|row| offsets.contains(&row.last_offset)) {
        rows.push(*row);
    }
    for suffix in [OffsetEntry::SUFFIX, TimeEntry::SUFFIX, AbortedTxnRow::SUFFIX] {
        remove_if_there(fs, &segment.path(suffix))?;
    }
    fs.open(&dir.join(GAPS_FILE), OpenMode::Create)?;
    if !rows.is_empty() {
        fs.replace(&segment.path(AbortedTxnRow::SUFFIX), rows.bytes_from(0), true)?;
    }
    fs.replace(&segment.path("log"), &content, true)?;
    Ok(ClosedSegment {
        segment,
        size_bytes: content.len() as u64,
        has_aborted: !rows.is_empty(),
        aborted_digest: txn_index::digest(0, rows.iter()),
        unsettled: None,
    })
}

/// Makes the producer snapshot at `end_offset` durable, before the first `segments` of a tiered log, which end there,
/// are deleted. A snapshot that is missing or torn is rebuilt from them. Blocking.
///
/// Their records stay readable in the bucket. Without the snapshot, recovery would not know a transaction that is open
/// at `end_offset`, and its records would count as committed.
///
/// # Errors
/// An I/O error.
pub fn secure_snapshot(files: &Files, dir: &Path, segments: &[ClosedSegment], end_offset: i64) -> io::Result<()> {
    let load = |path: &Path| match files.fs.read(path) {
        Ok(content) => Ok(ProducerState::decode_snapshot(&content, 0, i64::MAX).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let path = dir.join(file_name(end_offset, "snapshot"));
    if load(&path)?.is_some() {
        files.fs.open(&path, OpenMode::ReadWrite)?.sync_data()?;
        return files.fs.sync_dir(dir);
    }
    let mut producers = ProducerState::default();
    for closed in segments {
        producers = load(&closed.segment.path("snapshot"))?.unwrap_or(producers);
        if closed.size_bytes == 0 {
            continue;
        }
        let file = closed.segment.file(files, false)?;
        let mut walk = Walk::new(&*file, 0, closed.size_bytes);
        while let Some((position, header)) = walk.next_header()? {
            if header.producer_id() >= 0 {
                producers.apply(&read_batch_info(&*file, position, header)?);
                producers.on_high_watermark(i64::MAX);
            }
        }
    }
    files.fs.replace(&path, &producers.encode_snapshot(), true)
}
