//! A thread pool for reads that may block on a disk.
//!
//! Each log directory has dedicated reader threads, so that a stalled disk blocks only its own readers. They are
//! started on demand. Simulations have no threads and call `Readers::step` instead.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use crate::cache::lock;

/// A read job. It performs the read and notifies its requester.
pub type Reading = Box<dyn FnOnce() + Send>;

/// Maximum reader threads per directory. The kernel's I/O queue already parallelizes disk access; the second thread
/// only keeps a small read from waiting for a large one.
const THREADS_MAX: usize = 2;

#[derive(Default)]
struct Queue {
    readings: VecDeque<Reading>,
    threads: usize,
    idle: usize,
    stopped: bool,
}

/// The readers of one log directory.
pub struct Readers {
    queue: Mutex<Queue>,
    work: Condvar,
    has_threads: bool,
}

impl fmt::Debug for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Readers")
            .field("has_threads", &self.has_threads)
            .finish_non_exhaustive()
    }
}

impl Readers {
    /// Creates the pool. Without threads, the caller runs `step`.
    pub(crate) fn new(has_threads: bool) -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::default(),
            work: Condvar::new(),
            has_threads,
        })
    }

    /// Queues a read job. Non-blocking.
    pub fn submit(self: &Arc<Self>, reading: Reading) {
        let mut queue = lock(&self.queue);
        if queue.stopped {
            return;
        }
        queue.readings.push_back(reading);
        if self.has_threads && queue.readings.len() > queue.idle && queue.threads < THREADS_MAX {
            let readers = Arc::clone(self);
            let started = thread::Builder::new()
                .name("log-reader".to_owned())
                .spawn(move || readers.run_until_stopped());
            // If the spawn fails, the existing threads run the job. If there are none, the next call retries.
            queue.threads += usize::from(started.is_ok());
        }
        drop(queue);
        self.work.notify_one();
    }

    /// Runs one read job when there are no threads. Returns `false` if there was none.
    pub fn step(&self) -> bool {
        let next = lock(&self.queue).readings.pop_front();
        let Some(reading) = next else { return false };
        reading();
        true
    }

    /// Discards the queued jobs. The threads are not joined: each exits when its current read returns.
    pub(crate) fn stop(&self) {
        let mut queue = lock(&self.queue);
        queue.stopped = true;
        queue.readings.clear();
        drop(queue);
        self.work.notify_all();
    }

    fn run_until_stopped(&self) {
        let mut queue = lock(&self.queue);
        while !queue.stopped {
            let Some(reading) = queue.readings.pop_front() else {
                queue.idle += 1;
                queue = queue.wait(&self.work);
                queue.idle -= 1;
                continue;
            };
            drop(queue);
            // Catch a panic, so that the thread can run other jobs. The panic message has already been printed. The
            // job's requester gets no result, as if the disk had stalled.
            drop(catch_unwind(AssertUnwindSafe(reading)));
            queue = lock(&self.queue);
        }
    }
}
