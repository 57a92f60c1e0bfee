//! Linux-specific system calls, and their portable fallbacks.
//!
//! Setting `PLAIN_SYSTEM_CALLS=1` in the environment selects the fallbacks on Linux, so that they can be tested there.

mod allocator;
#[cfg(target_os = "linux")]
mod linux;

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

pub use allocator::{keep_freed_memory, release_freed_memory};

/// The environment variable that selects the portable fallbacks on Linux.
pub const PLAIN_VARIABLE: &str = "PLAIN_SYSTEM_CALLS";

/// The flag of `open(2)` that keeps reads from updating a file's access time, or 0. Even with `relatime`, the first read
/// after each write updates it, and an I/O thread could then wait for the file system's journal.
#[cfg(target_os = "linux")]
pub(crate) const NO_ACCESS_TIME: i32 = libc::O_NOATIME;
#[cfg(not(target_os = "linux"))]
pub(crate) const NO_ACCESS_TIME: i32 = 0;

/// Returns whether the portable fallbacks are used instead of Linux-specific calls.
pub fn is_plain() -> bool {
    static IS_PLAIN: OnceLock<bool> = OnceLock::new();
    *IS_PLAIN.get_or_init(|| cfg!(not(target_os = "linux")) || env::var_os(PLAIN_VARIABLE).is_some_and(|it| it == "1"))
}

/// Page cache queries and non-blocking reads. The fallback reports nothing as cached, so that every read runs on a
/// reader thread.
pub(crate) mod page_cache {
    use std::io;
    use std::os::fd::RawFd;

    #[cfg(target_os = "linux")]
    use super::linux;

    /// Returns whether every page of a range is in the page cache, including pages that are still being read from the
    /// disk. Returns `None` if the system cannot report it.
    pub fn has_pages(file: RawFd, position: u64, len: usize) -> Option<bool> {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::has_pages(file, position, len);
        }
        let _ = (file, position, len);
        Some(false)
    }

    /// Returns whether every page of a range is cached and fully read. Several times as expensive as `has_pages`.
    pub fn has_content(file: RawFd, position: u64, len: usize) -> bool {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::has_content(file, position, len);
        }
        let _ = (file, position, len);
        false
    }

    /// Reads as much as is available without blocking on the disk.
    ///
    /// # Errors
    /// `WouldBlock` if nothing is available; `Unsupported` on a file system without non-blocking reads (such as
    /// overlayfs on older kernels).
    pub fn read_without_waiting(file: RawFd, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::read_without_waiting(file, buffer, position);
        }
        let _ = (file, buffer, position);
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Sends a range of a file to a socket without copying it. Returns `None` if the system does not support that.
pub fn send_file(socket: BorrowedFd<'_>, file: BorrowedFd<'_>, position: u64, len: usize) -> Option<io::Result<usize>> {
    #[cfg(target_os = "linux")]
    if !is_plain() {
        return Some(linux::send_file(socket, file, position, len));
    }
    let _ = (socket, file, position, len);
    None
}

/// Syncs the whole file system that contains a directory.
pub(crate) fn sync_file_system(directory: BorrowedFd<'_>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::syncfs(directory)?);
    #[cfg(not(target_os = "linux"))]
    {
        rustix::fs::sync();
        Ok(rustix::fs::fsync(directory)?)
    }
}

/// Locks a file until its descriptor is closed. Fails with `WouldBlock` if another process holds the lock.
///
/// On BSD and macOS, `flock(2)` conflicts with Apache Kafka's lock.
pub(crate) fn lock_file(file: BorrowedFd<'_>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return linux::lock_file(std::os::fd::AsRawFd::as_raw_fd(&file));
    #[cfg(not(target_os = "linux"))]
    Ok(rustix::fs::flock(
        file,
        rustix::fs::FlockOperation::NonBlockingLockExclusive,
    )?)
}

/// Returns the id of the host's current boot.
///
/// If the system provides none, each process gets a random id. A crash then counts as a power failure, and recovery
/// scans more than necessary.
pub(crate) fn boot_id() -> &'static str {
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    BOOT_ID.get_or_init(|| match std::fs::read_to_string("/proc/sys/kernel/random/boot_id") {
        Ok(text) => text.trim().to_owned(),
        Err(_) => format!("process-{:x}", RandomState::new().hash_one(())),
    })
}

/// Wakes an external event loop by making a descriptor readable.
#[derive(Debug)]
pub enum Notifier {
    /// An eventfd.
    Counter(OwnedFd),
    /// A socket pair: the first socket is written to, and the event loop polls the second.
    Pair(UnixStream, UnixStream),
}

impl Notifier {
    /// Creates a notifier whose descriptor is not readable.
    pub fn new() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !is_plain() {
            return linux::event_counter().map(Self::Counter);
        }
        let (write, read) = UnixStream::pair()?;
        write.set_nonblocking(true)?;
        read.set_nonblocking(true)?;
        Ok(Self::Pair(write, read))
    }

    /// Makes the descriptor readable.
    pub fn notify(&self) {
        // The write fails only if the buffer is full, and then the descriptor is already readable.
        match self {
            Self::Counter(counter) => rustix::io::write(counter, &1_u64.to_ne_bytes()).unwrap_or_default(),
            Self::Pair(write, _) => (&*write).write(&[1]).unwrap_or_default(),
        };
    }

    /// Clears the notification, so that the descriptor is no longer readable.
    pub fn clear(&self) {
        let mut buffer = [0; 64];
        // A read that finds nothing is not an error.
        match self {
            Self::Counter(counter) => {
                let _ = rustix::io::read(counter, &mut buffer[..8]);
            }
            Self::Pair(_, read) => while (&*read).read(&mut buffer).is_ok_and(|read| read == buffer.len()) {},
        }
    }
}

impl AsFd for Notifier {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Counter(counter) => counter.as_fd(),
            Self::Pair(_, read) => read.as_fd(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clear_resets_any_number_of_notifications() {
        let (write, read) = UnixStream::pair().expect("descriptors");
        write.set_nonblocking(true).expect("a socket");
        read.set_nonblocking(true).expect("a socket");
        for notifier in [Notifier::new().expect("descriptors"), Notifier::Pair(write, read)] {
            let is_readable = || {
                let mut wanted = [rustix::event::PollFd::new(&notifier, rustix::event::PollFlags::IN)];
                rustix::event::poll(&mut wanted, Some(&rustix::event::Timespec::default())).expect("a descriptor") == 1
            };
            assert!(!is_readable());
            for _ in 0..200 {
                notifier.notify();
            }
            assert!(is_readable());
            notifier.clear();
            assert!(!is_readable());
        }
    }
}
