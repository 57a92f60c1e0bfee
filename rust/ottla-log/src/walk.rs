//! Iteration over the batches in a byte range of a segment file. Messages in legacy formats count as batches.

use std::io;

use ottla_record::batch::{BATCH_OVERHEAD, BatchError, BatchHeader};
use ottla_record::legacy::{HeaderBuffer, StoredBatch, header_of};

use crate::fs::LogFile;

/// An error that ends the iteration over a segment's batches.
#[derive(Debug)]
pub enum WalkError {
    /// The file could not be read.
    Io(io::Error),
    /// The bytes at `position` are not a valid batch.
    Bad {
        /// Where the batch should start.
        position: u64,
        /// What is wrong with it.
        error: BatchError,
    },
}

impl From<io::Error> for WalkError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// `WalkError::Bad` as the source of an `io::Error`, so that a caller can add the file name.
#[derive(Debug, thiserror::Error)]
#[error("at byte {position}: {error}")]
pub struct BadBatch {
    /// The byte position of the batch in its file.
    pub position: u64,
    /// Why the batch is invalid.
    pub error: BatchError,
}

impl From<WalkError> for io::Error {
    fn from(error: WalkError) -> Self {
        match error {
            WalkError::Io(error) => error,
            WalkError::Bad { position, error } => {
                io::Error::new(io::ErrorKind::InvalidData, BadBatch { position, error })
            }
        }
    }
}

/// Size of the buffer for reading batch headers. With one page, scanning from one index entry to the next takes one or
/// two reads.
const HEADER_BUFFER_BYTES: usize = 4096;
/// Size of the buffer for reading whole batches. The buffer grows if a single batch is larger.
const BATCH_BUFFER_BYTES: usize = 1 << 20;

/// Whether a read may block on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Reads only cached data, and otherwise fails with `WouldBlock`.
    Memory,
    /// May block on the disk.
    Disk,
}

/// A cursor over the batches of a file.
#[derive(Debug)]
pub struct Walk<'f> {
    reach: Reach,
    /// Whether reads leave the page cache as it was.
    is_uncached: bool,
    file: &'f dyn LogFile,
    position: u64,
    end: u64,
    buffer: Vec<u8>,
    buffer_start: u64,
    /// Holds the v2 header synthesized for a legacy message.
    header: HeaderBuffer,
}

impl<'f> Walk<'f> {
    /// Creates a cursor over the bytes from `position`, which must be the start of a batch, to `end`.
    pub fn new(file: &'f dyn LogFile, position: u64, end: u64) -> Self {
        Self::within(Reach::Disk, file, position, end)
    }

    /// Like `new`, for a file that was opened only for this scan. See `LogFile::read_uncached_at`.
    pub fn uncached(file: &'f dyn LogFile, position: u64, end: u64) -> Self {
        Self {
            is_uncached: true,
            ..Self::new(file, position, end)
        }
    }

    /// Like `new`, but `reach` selects whether reads may block. With `Reach::Memory`, reading data that is not in the
    /// page cache fails with `WouldBlock`.
    pub fn within(reach: Reach, file: &'f dyn LogFile, position: u64, end: u64) -> Self {
        Self {
            reach,
            is_uncached: false,
            file,
            position,
            end,
            buffer: Vec::new(),
            buffer_start: position,
            header: [0; BATCH_OVERHEAD],
        }
    }

    /// Returns where the next batch starts.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next header and its position; `None` at the end. A batch that ends beyond `end` is `Truncated`.
    pub fn next_header(&mut self) -> Result<Option<(u64, BatchHeader<'_>)>, WalkError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        let at = self.fill(BATCH_OVERHEAD, HEADER_BUFFER_BYTES)?;
        let available = usize::try_from(self.end - position).unwrap_or(usize::MAX);
        let header = header_of(&self.buffer[at..], &mut self.header);
        let header = header.map_err(|error| WalkError::Bad { position, error })?;
        if header.size_bytes() > available {
            let error = BatchError::Truncated {
                needed: header.size_bytes(),
                available,
            };
            return Err(WalkError::Bad { position, error });
        }
        self.position += header.size_bytes() as u64;
        Ok(Some((position, header)))
    }

    /// Returns the next whole batch, with its checksum verified, and its position; `None` at the end.
    pub fn next_batch(&mut self) -> Result<Option<(u64, StoredBatch<'_>)>, WalkError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        let bad = |error| WalkError::Bad { position, error };
        let available = usize::try_from(self.end - position).unwrap_or(usize::MAX);
        let mut at = self.fill(BATCH_OVERHEAD, BATCH_BUFFER_BYTES)?;
        let header = header_of(&self.buffer[at..], &mut self.header);
        let size_bytes = header.map_err(bad)?.size_bytes();
        if size_bytes > available {
            return Err(bad(BatchError::Truncated {
                needed: size_bytes,
                available,
            }));
        }
        if self.buffer.len() - at < size_bytes {
            at = self.fill(size_bytes, BATCH_BUFFER_BYTES)?;
        }
        let batch = StoredBatch::parse(&self.buffer[at..], &mut self.header).map_err(bad)?;
        self.position += size_bytes as u64;
        Ok(Some((position, batch)))
    }

    /// Buffers `needed` bytes from the current position, or as many as remain. Returns their index in the buffer.
    fn fill(&mut self, needed: usize, chunk_bytes: usize) -> io::Result<usize> {
        let offset = (self.position - self.buffer_start) as usize;
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        if offset + needed.min(left) <= self.buffer.len() {
            return Ok(offset);
        }
        self.buffer.resize(needed.max(chunk_bytes).min(left), 0);
        let read = match self.reach {
            Reach::Disk if self.is_uncached => self.file.read_uncached_at(&mut self.buffer, self.position)?,
            Reach::Disk => self.file.read_at(&mut self.buffer, self.position)?,
            Reach::Memory => {
                let read = self.file.read_cached_at(&mut self.buffer, self.position);
                // An error leaves the buffer invalid. That is harmless, because the cursor is not used after an error.
                read?.ok_or(io::ErrorKind::WouldBlock)?
            }
        };
        self.buffer.truncate(read);
        self.buffer_start = self.position;
        Ok(0)
    }
}
