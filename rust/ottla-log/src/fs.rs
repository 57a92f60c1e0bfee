//! The file system abstraction: [`LogFs`] and [`LogFile`].
//!
//! All disk access of storage goes through these two traits, so that `sim_fs` can substitute a faulty disk. Positions
//! are explicit (there are no cursors), and nothing is synced implicitly. A file's name is durable only after
//! `sync_dir` on its directory (`fsync(2)` requires "an explicit `fsync()` on a file descriptor for the directory").

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

/// How to open a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Must exist; reads only.
    Read,
    /// Must exist; reads and writes.
    ReadWrite,
    /// Created if absent; reads and writes.
    Create,
}

/// A directory entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    /// The name, without its directory.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// The identity of a file or directory: its device and inode.
pub type FileId = (u64, u64);

/// An open file. All positions and lengths are in bytes.
pub trait LogFile: Send + Sync + Debug {
    /// Returns the file's length.
    fn size_bytes(&self) -> io::Result<u64>;
    /// Reads up to `buffer.len()` bytes at `position`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;
    /// Like `read_at`, but non-blocking: returns `None` if the data is not in the page cache.
    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>>;
    /// Like `read_at`, but does not leave data in the page cache that was not there. It turns off read-ahead for this
    /// open file.
    fn read_uncached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(buffer, position)
    }
    /// Returns whether the whole range is in the page cache, so that sending it does not block on the disk.
    fn is_cached(&self, position: u64, len: usize) -> bool;
    /// Returns the first position at or after `position` that is not in a hole of a sparse file.
    fn next_data(&self, position: u64) -> io::Result<u64> {
        Ok(position)
    }
    /// Writes all `buffers` consecutively, starting at `position`. After an error, any prefix may have been written.
    fn write_all_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros, to `size_bytes`.
    fn truncate(&self, size_bytes: u64) -> io::Result<()>;
    /// Makes the data (and the length) durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Returns the file descriptor for `platform::send_file`, or `None` if the file is simulated.
    fn descriptor(&self) -> Option<BorrowedFd<'_>>;
    /// Returns a range without copying it, if the file is an immutable buffer.
    fn borrow_range(&self, _position: u64, _len: usize) -> Option<&[u8]> {
        None
    }

    /// Reads exactly `buffer.len()` bytes at `position`. Fails with `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let read = self.read_at(buffer, position)?;
        if read < buffer.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

/// A file system. Paths are absolute or relative to the working directory; none is followed outside the log directory.
pub trait LogFs: Send + Sync + Debug {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn LogFile>>;
    /// Creates a directory and its parents. Succeeds if it already exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, in no particular order.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames a file or directory, replacing a file of the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory recursively.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes everything on the file system of `path` durable.
    fn sync_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the length of a file in bytes.
    fn file_size_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns when a file was last written, in Unix ms. `Unsupported` where that is not known.
    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the identity of a file or directory, or `None` if this file system has no such ids.
    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        let _ = path;
        Ok(None)
    }
    /// Creates the file if needed and locks it exclusively until the returned guard is dropped. Fails with `WouldBlock`
    /// if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Returns the bytes available to an unprivileged user on the file system of `path`.
    fn available_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns an id that changes when the host reboots, which distinguishes a process crash from a power failure.
    fn boot_id(&self) -> io::Result<String>;

    /// Reads a whole small file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let mut content = vec![0; usize::try_from(file.size_bytes()?).map_err(io::Error::other)?];
        let read = file.read_at(&mut content, 0)?;
        content.truncate(read);
        Ok(content)
    }

    /// Replaces a small file by writing `<name>.tmp` and renaming it.
    ///
    /// With `durable`, syncs before and after the rename, so that a power failure leaves either the old or the new
    /// content.
    fn replace(&self, path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
        let mut name = path.as_os_str().to_owned();
        name.push(".tmp");
        let temporary = Path::new(&name);
        let file = self.open(temporary, OpenMode::Create)?;
        file.truncate(0)?;
        file.write_all_at(&[IoSlice::new(content)], 0)?;
        if durable {
            file.sync_data()?;
        }
        self.rename(temporary, path)?;
        if let (true, Some(dir)) = (durable, path.parent()) {
            self.sync_dir(dir)?;
        }
        Ok(())
    }
}
