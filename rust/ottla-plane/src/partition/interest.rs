//! Which I/O threads must be notified of a partition's progress.
//!
//! A thread registers before it reads the partition's state, and a thread that has changed the state takes the
//! registrations afterwards. The partition's lock orders the two: the first thread sees the change, or the second sees
//! the registration. A registration is good for one notification.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Sets of I/O threads, with one bit for each.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    registered: AtomicU64,
    /// The threads that have ever registered.
    known: AtomicU64,
    /// Set by a `CommitGate`.
    is_delegated: AtomicBool,
}

impl Interest {
    pub fn register(&self, thread: u64) {
        if !self.has(thread) {
            self.known.fetch_or(thread, Ordering::AcqRel);
            self.registered.fetch_or(thread, Ordering::AcqRel);
        }
    }

    /// Returns whether the partition's coordinator needs no notification when the high watermark advances.
    pub fn is_delegated(&self) -> bool {
        self.is_delegated.load(Ordering::SeqCst)
    }

    pub fn set_delegated(&self, is_delegated: bool) {
        self.is_delegated.store(is_delegated, Ordering::SeqCst);
    }

    pub fn has(&self, thread: u64) -> bool {
        self.registered.load(Ordering::Acquire) & thread != 0
    }

    /// Returns the threads other than `own` to notify. A failure is also for those with an unread notification, because
    /// it ends waits that other progress does not.
    pub fn take_others(&self, own: u64, failed: bool) -> u64 {
        let threads = if failed {
            self.known.load(Ordering::Acquire)
        } else {
            self.registered.fetch_and(own, Ordering::AcqRel)
        };
        threads & !own
    }
}
