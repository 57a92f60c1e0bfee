//! The host's real file system.
#![allow(
    clippy::disallowed_methods,
    reason = "this is the file system implementation that the rule refers to"
)]

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;

use rustix::process::{Resource, getrlimit};

use crate::fs::{DirEntry, FileId, LogFile, LogFs, OpenMode};
use crate::platform::{self, page_cache};

/// `pwritev` takes at most this many buffers (`IOV_MAX` on Linux).
const IOV_MAX: usize = 1024;

static OPEN_FILES: AtomicUsize = AtomicUsize::new(0);

/// Returns how many files this process has open through `RealFs`.
pub fn open_file_count() -> usize {
    OPEN_FILES.load(Ordering::Relaxed)
}

/// Returns this process's limit of file descriptors.
pub fn descriptors_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| limit as usize)
}

/// The host's real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

#[derive(Debug)]
struct RealFile {
    file: File,
    /// Whether the file may have been read from the disk, so that read-ahead may be in progress. False for a file that
    /// was created here and only written since.
    was_read: AtomicBool,
}

impl Drop for RealFile {
    fn drop(&mut self) {
        OPEN_FILES.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LogFile for RealFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.was_read.store(true, Ordering::Relaxed);
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        let file = self.file.as_raw_fd();
        // The size is read only if something is missing. Since Linux 6.13, reading it makes the next write update the
        // inode's timestamps, which a consumer at the end of a log would cause for every append.
        let left_bytes = || Ok::<_, io::Error>(self.size_bytes()?.saturating_sub(position));
        // If a page is missing, even a non-blocking read submits I/O for it, which can block on the queue of a stalled
        // disk.
        let has_pages = |len| {
            let has_content = || page_cache::has_content(file, position, len);
            len == 0 || page_cache::has_pages(file, position, len).unwrap_or_else(has_content)
        };
        let mut len = buffer.len();
        if !has_pages(len) {
            len = len.min(usize::try_from(left_bytes()?).unwrap_or(usize::MAX));
            if len == buffer.len() || !has_pages(len) {
                return Ok(None);
            }
        }
        match page_cache::read_without_waiting(file, &mut buffer[..len], position) {
            Ok(read) => Ok((read == len || read as u64 == left_bytes()?).then_some(read)),
            Err(error)
                if error.kind() == io::ErrorKind::Unsupported && page_cache::has_content(file, position, len) =>
            {
                self.read_at(&mut buffer[..len], position).map(Some)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Unsupported) => Ok(None),
            Err(error) => Err(error),
        }
    }

    #[cfg(target_os = "linux")]
    fn read_uncached_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        use rustix::fs::{Advice, fadvise};
        if self.is_cached(position, buffer.len()) {
            return self.read_at(buffer, position);
        }
        // Pages that read-ahead brought in would look like those of another reader. Advice may fail without harm.
        let _ = fadvise(&self.file, 0, None, Advice::Random);
        let read = self.read_at(buffer, position)?;
        // The kernel keeps pages that the range covers only in part, so it is widened to the largest page size.
        let start = position / (64 << 10) * (64 << 10);
        let len = (position - start + read as u64).next_multiple_of(64 << 10);
        let _ = fadvise(
            &self.file,
            start,
            std::num::NonZeroU64::new(len.max(1)),
            Advice::DontNeed,
        );
        Ok(read)
    }

    fn is_cached(&self, position: u64, len: usize) -> bool {
        let file = self.file.as_raw_fd();
        let has_pages = page_cache::has_pages(file, position, len);
        match (has_pages, self.was_read.load(Ordering::Relaxed)) {
            (Some(false), _) => false,
            (Some(true), false) => true,
            (Some(true), true) | (None, _) => page_cache::has_content(file, position, len),
        }
    }

    fn next_data(&self, position: u64) -> io::Result<u64> {
        // SAFETY: the descriptor lives as long as `self`, and no other code uses its file offset.
        let found = unsafe { libc::lseek(self.file.as_raw_fd(), position as libc::off_t, libc::SEEK_DATA) };
        match u64::try_from(found) {
            Ok(found) => Ok(found),
            // The rest of the file is a hole.
            Err(_) if io::Error::last_os_error().raw_os_error() == Some(libc::ENXIO) => self.size_bytes(),
            // The file system does not report holes.
            Err(_) => Ok(position),
        }
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        if let [buffer] = buffers {
            return self.file.write_all_at(buffer, position);
        }
        let mut position = position;
        let mut buffers = buffers.to_vec();
        let mut rest = &mut buffers[..];
        IoSlice::advance_slices(&mut rest, 0); // drops leading empty buffers
        while !rest.is_empty() {
            let count = rest.len().min(IOV_MAX);
            // SAFETY: IoSlice is ABI-compatible with iovec, and the buffers outlive the call.
            let written = unsafe {
                libc::pwritev(
                    self.file.as_raw_fd(),
                    rest.as_ptr().cast(),
                    count as libc::c_int,
                    position as libc::off_t,
                )
            };
            if written < 0 {
                let error = io::Error::last_os_error();
                if error.kind() == io::ErrorKind::Interrupted {
                    continue;
                }
                return Err(error);
            }
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            position += written as u64;
            IoSlice::advance_slices(&mut rest, written as usize);
        }
        Ok(())
    }

    fn truncate(&self, size_bytes: u64) -> io::Result<()> {
        self.file.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

impl LogFs for RealFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn LogFile>> {
        let open = |flags| {
            OpenOptions::new()
                .read(true)
                .write(mode != OpenMode::Read)
                .create(mode == OpenMode::Create)
                .truncate(false)
                .custom_flags(flags)
                .open(path)
        };
        let file = match open(platform::NO_ACCESS_TIME) {
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => open(0)?, // another user owns the file
            opened => opened?,
        };
        let is_new = mode == OpenMode::Create && file.metadata()?.len() == 0;
        OPEN_FILES.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(RealFile {
            file,
            was_read: AtomicBool::new(!is_new),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Skip names that are not UTF-8: the broker never creates them.
            if let Ok(name) = entry.file_name().into_string() {
                entries.push(DirEntry {
                    name,
                    is_dir: entry.file_type()?.is_dir(),
                });
            }
        }
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        platform::sync_file_system(File::open(path)?.as_fd())
    }

    fn file_size_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let since = fs::metadata(path)?
            .modified()?
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Ok(since.as_millis() as i64)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        let found = fs::metadata(path)?;
        Ok(Some((found.dev(), found.ino())))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        platform::lock_file(file.as_fd())?;
        Ok(Box::new(file))
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(path)?;
        Ok(found.f_bavail * found.f_frsize)
    }

    fn boot_id(&self) -> io::Result<String> {
        Ok(platform::boot_id().to_owned())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs::FileTimes;

    use super::*;

    #[test]
    fn a_write_of_more_buffers_than_one_call_takes() {
        let path = std::env::temp_dir().join(format!("ottla-many-buffers-{}", std::process::id()));
        let parts: Vec<Vec<u8>> = (0..=2 * IOV_MAX).map(|n| vec![n as u8; (n + 1) % 7]).collect();
        let buffers: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let file = RealFs.open(&path, OpenMode::Create).unwrap();
        file.write_all_at(&buffers, 3).unwrap();
        drop(file);
        let found = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(found[3..], parts.concat());
    }

    #[test]
    fn a_cached_read_stops_at_the_end_of_the_file_and_leaves_its_access_time() {
        let path = std::env::temp_dir().join(format!("ottla-cached-read-{}", std::process::id()));
        let file = RealFs.open(&path, OpenMode::Create).unwrap();
        let other = File::open(&path).unwrap();
        fs::remove_file(&path).unwrap();
        file.write_all_at(&[IoSlice::new(&[7; 5000])], 0).unwrap();
        other.set_times(FileTimes::new().set_accessed(UNIX_EPOCH)).unwrap();
        let cases = [
            (0, 5000, 5000),
            (4990, 20, 10),
            (4990, 70_000, 10),
            (5000, 1, 0),
            (70_000, 1, 0),
        ];
        for (position, len, expected) in cases.into_iter().filter(|_| !platform::is_plain()) {
            let mut buffer = vec![0; len];
            assert_eq!(file.read_cached_at(&mut buffer, position).unwrap(), Some(expected));
            assert_eq!(buffer[..expected], vec![7; expected]);
        }
        assert_eq!(other.metadata().unwrap().atime(), 0);
    }
}
