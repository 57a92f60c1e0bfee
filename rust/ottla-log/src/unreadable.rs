//! Reading a file around the blocks that its disk cannot read.
//!
//! A bad sector is reported as `EIO`, and so is every flipped bit on a file system with checksums, such as ZFS or btrfs.

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;

use crate::fs::LogFile;

const BLOCK_BYTES: usize = 4096;
/// Stands in for unreadable bytes. Zeros would not do: a value may consist of them, and its batch would then seem sound.
const FILLER: u8 = 0xA5;

/// Returns whether the disk has failed to read some bytes.
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

/// A read-only view of a file, in which each unreadable block has bytes that fail its batches' checksums.
#[derive(Debug)]
pub(crate) struct Masked<'f>(pub &'f dyn LogFile);

impl Masked<'_> {
    fn read_by_block(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let size_bytes = self.0.size_bytes()?.saturating_sub(position).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < size_bytes {
            let at = position + done as u64;
            let end = size_bytes.min(done + BLOCK_BYTES - at as usize % BLOCK_BYTES);
            match self.0.read_exact_at(&mut buffer[done..end], at) {
                Err(error) if is_unreadable(&error) => buffer[done..end].fill(FILLER),
                read => read?,
            }
            done = end;
        }
        Ok(size_bytes)
    }
}

impl LogFile for Masked<'_> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        match self.0.read_at(buffer, position) {
            Err(error) if is_unreadable(&error) => self.read_by_block(buffer, position),
            read => read,
        }
    }

    fn read_cached_at(&self, _buffer: &mut [u8], _position: u64) -> io::Result<Option<usize>> {
        Ok(None)
    }

    fn is_cached(&self, _position: u64, _len: usize) -> bool {
        false
    }

    fn next_data(&self, position: u64) -> io::Result<u64> {
        self.0.next_data(position)
    }

    fn write_all_at(&self, _buffers: &[IoSlice<'_>], _position: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _size_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
