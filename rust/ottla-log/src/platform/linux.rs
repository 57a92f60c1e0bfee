//! Linux-specific system calls.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};

/// Ranges are checked in chunks of this size.
const PIECE_BYTES: u64 = 1024 * 1024;
/// The smallest possible page size.
const PAGE_BYTES_MIN: u64 = 4096;
/// Maximum number of pages in a chunk, which may start and end inside a page.
const PIECE_PAGES_MAX: usize = (PIECE_BYTES / PAGE_BYTES_MIN) as usize + 2;
/// The system call number of `cachestat(2)` (Linux 6.5). It is the same on every architecture that wheels are built
/// for.
const SYS_CACHESTAT: libc::c_long = 451;

#[repr(C)]
struct CachestatRange {
    off: u64,
    len: u64,
}

#[repr(C)]
#[derive(Default)]
#[allow(clippy::struct_field_names)] // the kernel's field names
struct Cachestat {
    nr_cache: u64,
    nr_dirty: u64,
    nr_writeback: u64,
    nr_evicted: u64,
    nr_recently_evicted: u64,
}

fn page_bytes() -> u64 {
    // SAFETY: `sysconf` takes no pointers and has no preconditions.
    let found = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(found).unwrap_or(0).max(PAGE_BYTES_MIN)
}

/// Returns whether every page of a range is in the page cache, including pages that are still being read from the disk.
/// Returns `None` if the system cannot report it.
pub fn has_pages(file: RawFd, position: u64, len: usize) -> Option<bool> {
    let page_bytes = page_bytes();
    let pages = (position + len as u64).div_ceil(page_bytes) - position / page_bytes;
    let count = || {
        let range = CachestatRange {
            off: position,
            len: len as u64,
        };
        let mut stat = Cachestat::default();
        // SAFETY: both structures have the layout of the kernel's and outlive the call.
        let result = unsafe { libc::syscall(SYS_CACHESTAT, file, &raw const range, &raw mut stat, 0) };
        (result == 0).then_some(stat.nr_cache)
    };
    // Linux 6.18 was observed to undercount pages when the call is preempted, so retry once before reporting the range
    // as uncached.
    Some(count()? >= pages || count()? >= pages)
}

/// Returns whether every page of a range is cached and fully read. Several times as expensive as `has_pages`.
pub fn has_content(file: RawFd, position: u64, len: usize) -> bool {
    let (page_bytes, end) = (page_bytes(), position + len as u64);
    let mut start = position / page_bytes * page_bytes;
    while start < end {
        let piece_end = end.min(start + PIECE_BYTES);
        if !piece_has_content(file, start, (piece_end - start) as usize, page_bytes) {
            return false;
        }
        start = piece_end;
    }
    true
}

/// Like `has_content`, for a page-aligned range of at most `PIECE_BYTES`.
fn piece_has_content(file: RawFd, start: u64, len: usize, page_bytes: u64) -> bool {
    let (protection, flags) = (libc::PROT_READ, libc::MAP_SHARED);
    // SAFETY: this creates a new mapping, which is never dereferenced.
    let mapping = unsafe { libc::mmap(std::ptr::null_mut(), len, protection, flags, file, start as libc::off_t) };
    if mapping == libc::MAP_FAILED {
        // The file cannot be mapped, so check only the first and the last byte.
        return is_readable(file, start) && is_readable(file, start + len as u64 - 1);
    }
    let mut pages = [0_u8; PIECE_PAGES_MAX];
    // SAFETY: the kernel writes one byte per page of the mapping, and `pages` has space for the maximum number.
    let result = unsafe { libc::mincore(mapping, len, pages.as_mut_ptr()) };
    // SAFETY: the mapping was created above, and there is no other reference to it.
    unsafe { libc::munmap(mapping, len) };
    let count = len.div_ceil(page_bytes as usize);
    result == 0 && pages[..count].iter().all(|page| page & 1 == 1)
}

/// Returns whether a byte can be read without blocking.
fn is_readable(file: RawFd, position: u64) -> bool {
    let mut byte = [0];
    !matches!(read_without_waiting(file, &mut byte, position), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

/// Reads as much as is available without blocking on the disk.
///
/// # Errors
/// `WouldBlock` if nothing is available; `Unsupported` on a file system without non-blocking reads (such as overlayfs
/// on older kernels).
pub fn read_without_waiting(file: RawFd, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    let target = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    // SAFETY: the kernel writes at most `buffer.len()` bytes into `buffer`.
    let read = unsafe { libc::preadv2(file, &raw const target, 1, position as libc::off_t, libc::RWF_NOWAIT) };
    usize::try_from(read).map_err(|_| {
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => io::ErrorKind::WouldBlock.into(),
            Some(libc::EOPNOTSUPP | libc::ENOSYS) => io::ErrorKind::Unsupported.into(),
            _ => error,
        }
    })
}

/// Implements `super::send_file`.
pub fn send_file(socket: BorrowedFd<'_>, file: BorrowedFd<'_>, position: u64, len: usize) -> io::Result<usize> {
    let mut position = position;
    Ok(rustix::fs::sendfile(socket, file, Some(&mut position), len)?)
}

/// Creates a non-blocking eventfd.
pub fn event_counter() -> io::Result<OwnedFd> {
    use rustix::event::{EventfdFlags, eventfd};
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}

/// Takes an open-file-description lock.
///
/// Unlike `flock(2)`, it conflicts with the POSIX record lock that Apache Kafka takes on the same file. Unlike a POSIX
/// lock, it survives when another descriptor of the file is closed (`fcntl(2)`).
pub fn lock_file(file: RawFd) -> io::Result<()> {
    // SAFETY: zero is a valid value for every field of flock.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    // SAFETY: `lock` outlives the call.
    if unsafe { libc::fcntl(file, libc::F_OFD_SETLK, &raw const lock) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    Err(match error.raw_os_error() {
        Some(libc::EACCES) => io::ErrorKind::WouldBlock.into(),
        _ => error,
    })
}
