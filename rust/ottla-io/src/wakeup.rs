//! Wakes the I/O thread. This costs a system call only if the thread is sleeping.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use mio::Waker;

const ASLEEP: u8 = 0;
const AWAKE: u8 = 1;
const CALLED: u8 = 2;

/// Shared by the I/O thread and all threads that queue work for it.
#[derive(Debug)]
pub struct Wakeup {
    waker: Waker,
    state: AtomicU8,
}

impl std::task::Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        Self::wake(&self);
    }
}

impl Wakeup {
    pub fn new(waker: Waker) -> Self {
        Self {
            waker,
            state: AtomicU8::new(ASLEEP),
        }
    }

    /// Requests another iteration of the I/O thread. Queue the work before calling this.
    pub fn wake(&self) {
        if self.state.swap(CALLED, Ordering::AcqRel) == ASLEEP {
            self.ring();
        }
    }

    /// Returns a function that calls `wake`.
    pub fn waker(self: &Arc<Self>) -> Arc<dyn Fn() + Send + Sync> {
        let wakeup = Arc::clone(self);
        Arc::new(move || wakeup.wake())
    }

    /// Interrupts the thread's current or next wait.
    pub fn ring(&self) {
        // This fails only if the waker's event counter is full, and a full counter also ends the wait.
        let _ = self.waker.wake();
    }

    /// Called by the I/O thread before it checks for work.
    pub fn begin_iteration(&self) {
        self.state.swap(AWAKE, Ordering::AcqRel);
    }

    /// Called by the I/O thread before it sleeps. Returns false if new work has arrived.
    pub fn may_sleep(&self) -> bool {
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        self.state.compare_exchange(AWAKE, ASLEEP, success, failure).is_ok()
    }
}
