//! A downloaded run of batches, held in memory.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use crate::fs::LogFile;

use super::upload::whole_batches;

/// Whole batches whose checksum has been verified. A chunk can be read like a segment file.
pub struct Chunk {
    bytes: Bytes,
    /// The last offset and the end position of each batch.
    ends: Vec<(i64, usize)>,
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chunk")
            .field("batches", &self.ends.len())
            .finish_non_exhaustive()
    }
}

impl Chunk {
    /// Verifies the CRC-32C of `bytes`, and indexes their batches.
    ///
    /// # Errors
    /// A message that describes the corruption.
    pub fn parse(bytes: Bytes, expected_crc: u32) -> Result<Self, String> {
        let crc = crc32c::crc32c(&bytes);
        if crc != expected_crc {
            return Err(format!("its checksum is {crc:#010x}, not {expected_crc:#010x}"));
        }
        Self::index(bytes)
    }

    /// Like `parse`, for batches that the caller verifies one by one.
    ///
    /// # Errors
    /// A message that describes the corruption.
    pub fn index(bytes: Bytes) -> Result<Self, String> {
        let ends: Vec<_> = whole_batches(&bytes).collect();
        match ends.last().map_or(0, |(_, end)| *end) {
            end if end == bytes.len() => Ok(Self { bytes, ends }),
            end => Err(format!("byte {end} does not begin a batch")),
        }
    }

    /// Returns all batches.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the byte range of the batches that end in `offsets` and fit in `max_bytes`, and the offset after them.
    /// With `min_one`, the first batch always fits. Returns `None` if no batch ends at or after the first offset.
    pub fn locate(&self, offsets: Range<i64>, max_bytes: usize, min_one: bool) -> Option<(Range<usize>, i64)> {
        let first = self.ends.partition_point(|(last, _)| *last < offsets.start);
        let rest = Some(&self.ends[first..]).filter(|rest| !rest.is_empty())?;
        let start = first.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let visible = rest.partition_point(|(last, _)| *last < offsets.end);
        let fitting = rest.partition_point(|(_, end)| end - start <= max_bytes);
        Some(match visible.min(fitting.max(usize::from(min_one))) {
            0 => (start..start, offsets.start),
            count => (start..rest[count - 1].1, rest[count - 1].0 + 1),
        })
    }
}

impl LogFile for Chunk {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.bytes.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let rest = self.bytes.get(position as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        self.read_at(buffer, position).map(Some)
    }

    fn is_cached(&self, _: u64, _: usize) -> bool {
        true
    }

    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn borrow_range(&self, position: u64, len: usize) -> Option<&[u8]> {
        self.bytes.get(position as usize..)?.get(..len)
    }
}
