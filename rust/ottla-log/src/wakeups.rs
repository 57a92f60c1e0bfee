//! Lets a thread queue a batch of work for other threads, and wake each of them once, at the end.
//!
//! A thread that is woken for the first item usually preempts its waker, handles that item, and sleeps again. Two context
//! switches per item cost more than a small append or a response.

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Wake, Waker};

thread_local! {
    /// The threads to wake, or `None` outside of `batched`.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `work`, and then the wake-ups that it has deferred, even if it panics. Within another call, it only runs `work`.
///
/// `work` must be short, and must not wait for the result of anything whose wake-up is deferred.
pub fn batched<T>(work: impl FnOnce() -> T) -> T {
    struct Flush;

    impl Drop for Flush {
        fn drop(&mut self) {
            DEFERRED.take().into_iter().flatten().for_each(Waker::wake);
        }
    }

    if DEFERRED.with_borrow(Option::is_some) {
        return work();
    }
    DEFERRED.set(Some(Vec::new()));
    let _flush = Flush;
    work()
}

/// Wakes `sleeper` at the end of this thread's `batched` call. Outside of one, returns false and does nothing.
pub fn defer<W: Wake + Send + Sync + 'static>(sleeper: &Arc<W>) -> bool {
    DEFERRED.with_borrow_mut(|deferred| {
        let Some(deferred) = deferred else {
            return false;
        };
        let waker = Waker::from(Arc::clone(sleeper));
        if !deferred.iter().any(|known| known.data() == waker.data()) {
            deferred.push(waker);
        }
        true
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_sleeper_is_woken_once_after_the_outermost_batch() {
        let sleepers = [Arc::new(Counter::default()), Arc::default()];
        let counts = || sleepers.each_ref().map(|sleeper| sleeper.0.load(Ordering::Relaxed));
        batched(|| {
            assert!(batched(|| defer(&sleepers[0])));
            assert!(sleepers.iter().all(defer));
            assert_eq!(counts(), [0, 0]);
            let of_other_thread = std::thread::scope(|scope| scope.spawn(|| defer(&sleepers[0])).join());
            assert!(!of_other_thread.expect("no panic"));
        });
        assert!(!defer(&sleepers[0]));
        assert_eq!(counts(), [1, 1]);
    }

    #[test]
    fn a_panic_loses_no_wakeup() {
        let sleeper = Arc::new(Counter::default());
        assert!(std::panic::catch_unwind(|| batched(|| assert!(!defer(&sleeper)))).is_err());
        assert_eq!(sleeper.0.load(Ordering::Relaxed), 1);
        assert!(!defer(&sleeper));
    }
}
