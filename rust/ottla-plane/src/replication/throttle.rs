//! Replication quotas (KIP-73): one byte rate for all throttled replicas of a broker, as leader or as follower.
//!
//! All traffic of a throttled replica is charged, but only out-of-sync replicas are delayed.

use std::collections::HashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_log::cache::lock;
use ottla_record::types::TopicId;

/// Unused quota accumulates for up to this many seconds, so that a fetch that had to wait can still use it.
const BURST_S: f64 = 1.0;
/// Excess usage is capped at this many seconds of quota (Kafka measures over 11 windows of one second).
const MEMORY_S: f64 = 11.0;

/// A token bucket that several threads share. They must use the same clock.
#[derive(Debug, Default)]
pub struct Throttle {
    is_on: AtomicBool,
    bucket: Mutex<Bucket>,
}

#[derive(Debug, Default)]
struct Bucket {
    bytes_per_second: f64,
    replicas: HashSet<(TopicId, i32)>,
    excess_bytes: f64,
    drained_ms: i64,
}

#[allow(clippy::cast_precision_loss)] // precision loss is harmless in a rate
impl Bucket {
    fn drain(&mut self, now_ms: i64) -> f64 {
        let elapsed_s = (now_ms - self.drained_ms).max(0) as f64 / 1000.0;
        self.drained_ms = self.drained_ms.max(now_ms);
        self.excess_bytes =
            (self.excess_bytes - elapsed_s * self.bytes_per_second).max(-BURST_S * self.bytes_per_second);
        self.excess_bytes
    }

    fn add(&mut self, bytes: usize, now_ms: i64) {
        self.excess_bytes = self.drain(now_ms).min(MEMORY_S * self.bytes_per_second) + bytes as f64;
    }
}

impl Throttle {
    /// Sets the rate and the partitions that it applies to.
    pub fn set(&self, bytes_per_second: f64, replicas: HashSet<(TopicId, i32)>) {
        let mut bucket = lock(&self.bucket);
        self.is_on.store(!replicas.is_empty(), Ordering::Relaxed);
        (bucket.bytes_per_second, bucket.replicas) = (bytes_per_second, replicas);
    }

    /// Returns whether any replica is throttled.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Returns whether the replica is throttled and the quota is exceeded.
    pub fn is_exceeded(&self, replica: (TopicId, i32), now_ms: i64) -> bool {
        self.is_on() && {
            let mut bucket = lock(&self.bucket);
            bucket.replicas.contains(&replica) && bucket.drain(now_ms) > 0.0
        }
    }

    /// Counts bytes if the replica is throttled.
    pub fn record(&self, replica: (TopicId, i32), bytes: usize, now_ms: i64) {
        if self.is_on() && bytes > 0 {
            let mut bucket = lock(&self.bucket);
            if bucket.replicas.contains(&replica) {
                bucket.add(bytes, now_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttled_replica_is_held_to_the_rate_and_others_are_unlimited() {
        let (throttled, free) = ((TopicId([1; 16]), 0), (TopicId([1; 16]), 1));
        let throttle = Throttle::default();
        throttle.set(1000.0, [throttled].into());
        let mut sent = 0;
        for now_ms in (0..100_000).step_by(10) {
            throttle.record(free, 5000, now_ms);
            assert!(!throttle.is_exceeded(free, now_ms));
            if !throttle.is_exceeded(throttled, now_ms) {
                throttle.record(throttled, 700, now_ms);
                sent += 700;
            }
        }
        assert!((99_000..=101_000).contains(&sent), "{sent}");
    }
}
