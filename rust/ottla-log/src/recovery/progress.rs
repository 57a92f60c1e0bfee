//! Progress of log recoveries. A recovering thread has no clock and no callback, so observers poll these counters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ottla_record::types::TopicPartition;

use crate::cache::lock;

/// The recovery of one log.
#[derive(Debug)]
pub struct Progress {
    topic_partition: TopicPartition,
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl Progress {
    /// Adds `bytes` to the total to scan.
    pub(crate) fn expect(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes scanned so far.
    pub(crate) fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    /// Sets the bytes scanned so far.
    pub(crate) fn reach(&self, done_bytes: u64) {
        self.done_bytes.store(done_bytes, Ordering::Relaxed);
    }
}

/// The recoveries in progress in a log directory.
#[derive(Debug, Default)]
pub struct Recoveries(Mutex<Vec<Weak<Progress>>>);

/// A log that is being recovered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovering {
    /// The partition.
    pub topic_partition: TopicPartition,
    /// Bytes scanned so far.
    pub done_bytes: u64,
    /// Total bytes to scan.
    pub total_bytes: u64,
}

impl Recoveries {
    /// Registers a recovery until the returned value is dropped.
    pub(crate) fn begin(&self, topic_partition: &TopicPartition) -> Arc<Progress> {
        let progress = Arc::new(Progress {
            topic_partition: topic_partition.clone(),
            done_bytes: AtomicU64::new(0),
            total_bytes: AtomicU64::new(0),
        });
        let mut running = lock(&self.0);
        running.retain(|other| other.strong_count() > 0);
        running.push(Arc::downgrade(&progress));
        progress
    }

    /// Returns the recoveries in progress.
    pub(crate) fn list(&self) -> Vec<Recovering> {
        let running = lock(&self.0);
        let recovering = running.iter().filter_map(Weak::upgrade).map(|progress| Recovering {
            topic_partition: progress.topic_partition.clone(),
            done_bytes: progress.done_bytes(),
            total_bytes: progress.total_bytes.load(Ordering::Relaxed),
        });
        recovering.collect()
    }
}
