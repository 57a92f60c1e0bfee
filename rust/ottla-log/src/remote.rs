//! The byte-level work for logs in an object store: building objects, checking downloaded chunks, and compaction.
//!
//! An object holds batches as they are on disk. It is divided into chunks, each with a checksum, which are the unit of
//! downloads. This module makes no request: the control plane talks to the store.

mod chunk;
mod compaction;
mod upload;

use std::io::{self, IoSlice};
use std::path::Path;

pub use chunk::Chunk;
pub use compaction::Compaction;
pub use upload::{ChunkSummary, FileRange, ObjectSummary, Upload, whole_batches};

use crate::epoch_cache::{self, EpochCache};
use crate::error::{Error, Result};
use crate::fs::OpenMode;
use crate::producer_state::ProducerState;
use crate::segment::{Files, file_name};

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
