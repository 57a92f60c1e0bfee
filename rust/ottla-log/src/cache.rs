//! Bounded caches of the file descriptors and indexes of segments.
//!
//! Eviction is second-chance (CLOCK): an entry stays if it was used since the last sweep. A cache hit only sets a flag.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, TryLockError, Weak};

use crate::locking::Guard;
pub use crate::locking::lock;

/// The cached part of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    /// The open `.log` file.
    Log,
    /// The offset index.
    OffsetIndex,
    /// The time index.
    TimeIndex,
}

/// A cache entry whose value is loaded on demand, and loaded again after an eviction.
///
/// The lock is held while the value loads, which can block on a stalled disk. Callers that must not block use only
/// `peek`, `clear` and `evict`.
#[derive(Debug)]
pub(crate) struct Slot<T> {
    /// The value of the `clears` counter when the load began, and the loaded value. The loaded value is stale if the
    /// counter has increased since.
    value: Mutex<Option<(u64, T)>>,
    clears: AtomicU64,
    used: AtomicBool,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self {
            value: Mutex::new(None),
            clears: AtomicU64::new(0),
            used: AtomicBool::new(false),
        }
    }
}

impl<T: Clone> Slot<T> {
    /// Returns the value, fetching it if needed, and whether it was fetched. Concurrent callers wait for the fetch.
    pub(crate) fn get_or_fetch<E>(&self, fetch: impl FnOnce() -> Result<T, E>) -> Result<(T, bool), E> {
        let mut value = lock(&self.value);
        self.used.store(true, Ordering::Relaxed);
        if let Some(value) = self.current(value.as_ref()) {
            return Ok((value, false));
        }
        let clears = self.clears.load(Ordering::Acquire);
        let fetched = fetch()?;
        *value = Some((clears, fetched.clone()));
        Ok((fetched, true))
    }

    /// Returns the value if it is cached and no fetch is in progress.
    pub(crate) fn peek(&self) -> Option<T> {
        let value = self.try_lock()?;
        self.used.store(true, Ordering::Relaxed);
        self.current(value.as_ref())
    }

    fn current(&self, value: Option<&(u64, T)>) -> Option<T> {
        let (before, value) = value?;
        (*before == self.clears.load(Ordering::Acquire)).then(|| value.clone())
    }

    fn try_lock(&self) -> Option<Guard<'_, Option<(u64, T)>>> {
        match self.value.try_lock() {
            Ok(value) => Some(Guard::new(value, false)),
            Err(TryLockError::Poisoned(poisoned)) => Some(Guard::new(poisoned.into_inner(), false)),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Locks the entry, so that `get_or_fetch` blocks until the returned guard is dropped.
    pub(crate) fn hold(&self) -> impl Sized + '_ {
        lock(&self.value)
    }

    /// Invalidates the value. The result of a fetch in progress is returned to its caller but not reused.
    pub(crate) fn clear(&self) {
        self.clears.fetch_add(1, Ordering::AcqRel);
        if let Some(mut value) = self.try_lock() {
            value.take();
        }
    }

    /// Evicts the value unless it was used since the last call. Returns whether it was evicted.
    pub(crate) fn evict(&self) -> bool {
        if self.used.swap(false, Ordering::Relaxed) {
            return false;
        }
        // Do not wait for the lock: a fetch that holds it may itself have triggered this eviction.
        let Some(mut value) = self.try_lock() else {
            return false;
        };
        value.take();
        true
    }
}

/// A segment, as seen by the cache that evicts its open file and its loaded indexes.
pub(crate) trait Evict: Send + Sync {
    /// Evicts a part unless it was used recently. Returns whether it was evicted.
    fn evict(&self, part: Part) -> bool;
}

#[derive(Debug, Default)]
struct Clock {
    hand: VecDeque<(Weak<dyn Evict>, Part, usize)>,
    total: usize,
    /// The length of `hand` at which the entries of deleted segments are dropped.
    sweep_at: usize,
}

impl Clock {
    /// Drops the entries of deleted segments, whose memory a `Weak` keeps allocated. Takes constant time on average.
    fn sweep(&mut self) {
        if self.hand.len() >= self.sweep_at {
            self.hand.retain(|(segment, ..)| segment.strong_count() > 0);
            self.total = self.hand.iter().map(|(.., cost)| cost).sum();
            self.sweep_at = 2 * self.hand.len();
        }
    }
}

/// Limits the total cost (open files, or bytes of indexes) of the values that many segments have cached.
#[derive(Debug)]
pub(crate) struct Cache {
    limit: usize,
    clock: Mutex<Clock>,
}

impl Cache {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            clock: Mutex::default(),
        }
    }

    /// Registers a newly cached value and its `cost`, and evicts other entries to stay within the limit.
    pub(crate) fn admit(&self, segment: Weak<impl Evict + 'static>, part: Part, cost: usize) {
        let mut clock = lock(&self.clock);
        clock.sweep();
        clock.hand.push_back((segment, part, cost));
        clock.total += cost;
        let limit = self.limit;
        Self::shrink(&mut clock, limit);
    }

    /// Evicts half of the cache. Called when the process is out of file descriptors.
    pub(crate) fn evict_half(&self) {
        let mut clock = lock(&self.clock);
        let limit = clock.total / 2;
        Self::shrink(&mut clock, limit);
    }

    fn shrink(clock: &mut Clock, limit: usize) {
        // Two sweeps suffice, because the first clears the `used` flags. The last remaining entry is never evicted.
        let mut steps = 2 * clock.hand.len();
        while clock.total > limit && clock.hand.len() > 1 && steps > 0 {
            steps -= 1;
            let Some((weak, part, cost)) = clock.hand.pop_front() else {
                break;
            };
            match weak.upgrade() {
                Some(segment) if !segment.evict(part) => clock.hand.push_back((weak, part, cost)),
                _ => clock.total -= cost,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch(slot: &Slot<i32>, value: i32) -> (i32, bool) {
        slot.get_or_fetch(|| Ok::<_, ()>(value)).expect("fetched")
    }

    #[test]
    fn deleted_segments_leave_the_cache_long_before_it_is_full() {
        struct Kept;
        impl Evict for Kept {
            fn evict(&self, _: Part) -> bool {
                unreachable!("the cache is not full")
            }
        }
        let (cache, kept) = (Cache::new(1_000_000), std::sync::Arc::new(Kept));
        cache.admit(std::sync::Arc::downgrade(&kept), Part::Log, 1);
        for _ in 0..1000 {
            cache.admit(Weak::<Kept>::new(), Part::Log, 1);
        }
        let clock = lock(&cache.clock);
        assert_eq!((clock.hand.len(), clock.total), (2, 2));
    }

    #[test]
    fn a_value_cleared_during_its_fetch_goes_only_to_earlier_callers() {
        let slot = Slot::default();
        let fetched = slot.get_or_fetch(|| {
            assert_eq!(slot.peek(), None, "no caller waits for the disk");
            slot.clear();
            Ok::<_, ()>(1)
        });
        assert_eq!(fetched, Ok((1, true)));
        assert_eq!(slot.peek(), None);
        assert_eq!(fetch(&slot, 2), (2, true));
        assert_eq!(fetch(&slot, 3), (2, false));
        assert_eq!(slot.peek(), Some(2));
        slot.clear();
        assert_eq!(slot.peek(), None);
    }
}
