//! Wakes the I/O thread: at the cost of a system call only if it sleeps.

use std::sync::atomic::{AtomicU8, Ordering};

use mio::Waker;

const ASLEEP: u8 = 0;
const AWAKE: u8 = 1;
const CALLED: u8 = 2;

/// Shared by the I/O thread and everybody who has something for it.
#[derive(Debug)]
pub struct Wakeup {
    waker: Waker,
    state: AtomicU8,
}

impl Wakeup {
    pub fn new(waker: Waker) -> Self {
        Self {
            waker,
            state: AtomicU8::new(ASLEEP),
        }
    }

    /// Request another iteration of the I/O thread. Queue the work before calling this.
    pub fn wake(&self) {
        if self.state.swap(CALLED, Ordering::AcqRel) == ASLEEP {
            self.ring();
        }
    }

    /// End the thread's wait, be it the next one.
    pub fn ring(&self) {
        // It fails only where the counter is full: the wait ends by that.
        let _ = self.waker.wake();
    }

    /// For the thread, before it looks at what there is to do.
    pub fn begin_iteration(&self) {
        self.state.swap(AWAKE, Ordering::AcqRel);
    }

    /// For the thread: it is about to wait. False: there is something new to do.
    pub fn may_sleep(&self) -> bool {
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        self.state.compare_exchange(AWAKE, ASLEEP, success, failure).is_ok()
    }
}
