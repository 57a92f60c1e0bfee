//! Locking a mutex, and a stopwatch for the time that chosen threads hold locks (`python -m bench.threads`).
//!
//! The stopwatch is off until `start_timing` is called. It then reads a clock, but no decision depends on the result.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A lock that is held for longer than this has most likely lost its core to another thread meanwhile.
const LONG_HOLD: Duration = Duration::from_micros(100);

static IS_TIMING: AtomicBool = AtomicBool::new(false);
static BROKER_WIDE: Counters = Counters::new();
static ANY: Counters = Counters::new();

thread_local! {
    /// The number of timed locks that this thread holds, or `None` if the thread is not timed.
    static DEPTH: Cell<Option<u32>> = const { Cell::new(None) };
    /// Holds of broker-wide locks that are not in `BROKER_WIDE` yet. Updating it under an outer lock would inflate that
    /// lock's time.
    static UNCOUNTED: Cell<LockTime> = const { Cell::new((0, 0, 0)) };
}

/// Locks a mutex and ignores poisoning. The data must be consistent whenever the lock is released, even by a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> Guard<'_, T> {
    Guard::new(mutex.lock().unwrap_or_else(PoisonError::into_inner), true)
}

/// Like `lock`, for a mutex that guards only one partition.
pub fn lock_partition<T>(mutex: &Mutex<T>) -> Guard<'_, T> {
    Guard::new(mutex.lock().unwrap_or_else(PoisonError::into_inner), false)
}

/// A held lock.
#[derive(Debug)]
pub struct Guard<'a, T> {
    /// Dropped before the lock is released.
    hold: Option<Hold>,
    inner: MutexGuard<'a, T>,
}

impl<'a, T> Guard<'a, T> {
    pub(crate) fn new(inner: MutexGuard<'a, T>, is_broker_wide: bool) -> Self {
        let is_timing = IS_TIMING.load(Ordering::Relaxed);
        let hold = if is_timing { Hold::begin(is_broker_wide) } else { None };
        Self { hold, inner }
    }

    /// Releases the lock until `changed` is notified.
    #[must_use]
    pub fn wait(self, changed: &Condvar) -> Self {
        drop(self.hold);
        Self::new(changed.wait(self.inner).unwrap_or_else(PoisonError::into_inner), true)
    }

    /// Releases the lock until `changed` is notified or the time is over. Returns whether the time is over.
    pub fn wait_timeout(self, changed: &Condvar, timeout: Duration) -> bool {
        drop(self.hold);
        let waited = changed.wait_timeout(self.inner, timeout);
        waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.inner
    }
}

#[derive(Debug)]
struct Hold {
    began: Instant,
    is_broker_wide: bool,
}

impl Hold {
    #[cold]
    #[allow(clippy::disallowed_methods, reason = "only a benchmark reads the result")]
    fn begin(is_broker_wide: bool) -> Option<Self> {
        DEPTH.set(Some(DEPTH.get()? + 1));
        let began = Instant::now();
        Some(Self { began, is_broker_wide })
    }
}

impl Drop for Hold {
    #[cold]
    fn drop(&mut self) {
        let held = self.began.elapsed();
        DEPTH.set(DEPTH.get().map(|depth| depth - 1));
        if self.is_broker_wide {
            UNCOUNTED.set(with_hold(UNCOUNTED.get(), held));
        }
        if DEPTH.get() == Some(0) {
            BROKER_WIDE.add(UNCOUNTED.take());
            ANY.add(with_hold((0, 0, 0), held));
        }
    }
}

fn with_hold((count, total_ns, long_ns): LockTime, held: Duration) -> LockTime {
    let ns = held.as_nanos() as u64;
    (
        count + 1,
        total_ns + ns,
        long_ns + if held > LONG_HOLD { ns } else { 0 },
    )
}

struct Counters {
    count: AtomicU64,
    total_ns: AtomicU64,
    long_ns: AtomicU64,
}

impl Counters {
    const fn new() -> Self {
        Self {
            count: AtomicU64::new(0),
            total_ns: AtomicU64::new(0),
            long_ns: AtomicU64::new(0),
        }
    }

    fn add(&self, (count, total_ns, long_ns): LockTime) {
        self.count.fetch_add(count, Ordering::Relaxed);
        self.total_ns.fetch_add(total_ns, Ordering::Relaxed);
        self.long_ns.fetch_add(long_ns, Ordering::Relaxed);
    }

    fn read(&self) -> LockTime {
        [&self.count, &self.total_ns, &self.long_ns]
            .map(|counter| counter.load(Ordering::Relaxed))
            .into()
    }
}

/// How often locks were held, for how many ns in total, and how many of those ns were in holds of more than 100 µs.
pub type LockTime = (u64, u64, u64);

/// Includes the calling thread's locks in `start_timing`.
pub fn time_this_thread() {
    DEPTH.set(Some(0));
}

/// Starts the stopwatch if it is off. Returns the totals so far: of all locks but those of single partitions, and of
/// all locks. In the second, a lock that is taken under another one adds nothing.
pub fn start_timing() -> (LockTime, LockTime) {
    IS_TIMING.store(true, Ordering::Relaxed);
    (BROKER_WIDE.read(), ANY.read())
}
