//! What only Linux has, and what is done instead elsewhere.
//!
//! `PLAIN_SYSTEM_CALLS=1` in the environment has Linux do as the others, so that the tests of Linux can run on that.

mod allocator;
#[cfg(target_os = "linux")]
mod linux;

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

pub use allocator::keep_freed_memory;

/// The variable that turns `is_plain` on.
pub const PLAIN_VARIABLE: &str = "PLAIN_SYSTEM_CALLS";

/// Whether nothing that only Linux has is used.
pub fn is_plain() -> bool {
    static IS_PLAIN: OnceLock<bool> = OnceLock::new();
    *IS_PLAIN.get_or_init(|| cfg!(not(target_os = "linux")) || env::var_os(PLAIN_VARIABLE).is_some_and(|it| it == "1"))
}

/// What the page cache holds of a file: what is read without waiting for its disk. Elsewhere nobody knows, and readers of
/// their own wait for the disk each time.
pub(crate) mod page_cache {
    use std::io;
    use std::os::fd::RawFd;

    #[cfg(target_os = "linux")]
    use super::linux;

    /// Whether every page of a range is there. Those count, too, that are still being read from the disk; `None` where the
    /// system cannot tell.
    pub fn has_pages(file: RawFd, position: u64, len: usize) -> Option<bool> {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::has_pages(file, position, len);
        }
        let _ = (file, position, len);
        Some(false)
    }

    /// Whether every page of a range is there and holds what is on the disk. Costs several times as much as `has_pages`.
    pub fn has_content(file: RawFd, position: u64, len: usize) -> bool {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::has_content(file, position, len);
        }
        let _ = (file, position, len);
        false
    }

    /// Read what can be read without waiting for the disk.
    ///
    /// # Errors
    /// `WouldBlock` where nothing can; `Unsupported` on a file system that cannot tell (such as overlayfs on older kernels).
    pub fn read_without_waiting(file: RawFd, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        #[cfg(target_os = "linux")]
        if !super::is_plain() {
            return linux::read_without_waiting(file, buffer, position);
        }
        let _ = (file, buffer, position);
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Send a range of a file to a socket without copying it. `None`: the system cannot.
pub fn send_file(socket: BorrowedFd<'_>, file: BorrowedFd<'_>, position: u64, len: usize) -> Option<io::Result<usize>> {
    #[cfg(target_os = "linux")]
    if !is_plain() {
        return Some(linux::send_file(socket, file, position, len));
    }
    let _ = (socket, file, position, len);
    None
}

/// Make all that was written to the file system of a directory durable.
pub(crate) fn sync_file_system(directory: BorrowedFd<'_>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::syncfs(directory)?);
    #[cfg(not(target_os = "linux"))]
    {
        rustix::fs::sync();
        Ok(rustix::fs::fsync(directory)?)
    }
}

/// Lock a file until its descriptor is closed; `WouldBlock` if another process has it. On BSD and macOS flock(2) conflicts
/// with Apache Kafka's lock.
pub(crate) fn lock_file(file: BorrowedFd<'_>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return linux::lock_file(std::os::fd::AsRawFd::as_raw_fd(&file));
    #[cfg(not(target_os = "linux"))]
    Ok(rustix::fs::flock(
        file,
        rustix::fs::FlockOperation::NonBlockingLockExclusive,
    )?)
}

/// A name for this boot of the machine. Where the system has none each process has its own, so that a crash counts as a
/// power failure: recovery then reads more than it had to.
pub(crate) fn boot_id() -> &'static str {
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    BOOT_ID.get_or_init(|| match std::fs::read_to_string("/proc/sys/kernel/random/boot_id") {
        Ok(text) => text.trim().to_owned(),
        Err(_) => format!("process-{:x}", RandomState::new().hash_one(())),
    })
}

/// Makes a descriptor readable, for somebody who waits for it in an event loop of his own.
#[derive(Debug)]
pub enum Notifier {
    /// An eventfd.
    Counter(OwnedFd),
    /// Two ends: one is written to, the other is waited for.
    Pair(UnixStream, UnixStream),
}

impl Notifier {
    /// One whose descriptor is not readable.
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

    /// Make the descriptor readable.
    pub fn notify(&self) {
        // Neither fails but where it is readable already, as nothing more fits in.
        match self {
            Self::Counter(counter) => rustix::io::write(counter, &1_u64.to_ne_bytes()).unwrap_or_default(),
            Self::Pair(write, _) => (&*write).write(&[1]).unwrap_or_default(),
        };
    }

    /// Make it unreadable.
    pub fn clear(&self) {
        let mut buffer = [0; 64];
        // Nothing to read is as good.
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
    fn who_is_notified_is_so_once_however_often() {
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
