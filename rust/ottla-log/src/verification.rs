//! Verification of transactions with their coordinator (KIP-890).
//!
//! The first batch of a transaction is appended only after the coordinator confirms that the partition is part of it.
//! While the request is in flight, the transaction may end and another begin (the ABA problem), so a response is valid
//! only for the *guard* that was issued with its request. Any transactional batch of the producer invalidates the
//! guard, as does any marker except that of the previous transaction (Kafka: `VerificationStateEntry`,
//! `VerificationGuard`).

use std::collections::HashMap;

/// Identifies one verification. It is never reused while the log is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guard(u64);

impl Guard {
    /// Restores a guard from its `number`.
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// Returns the guard's number, which is at least 1.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// The verification status of a transactional append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verified {
    /// Verification is disabled (`transaction.partition.verification.enable=false`).
    NotRequired,
    /// The transaction was already open in this partition, so the coordinator was not queried.
    Open,
    /// The coordinator confirmed the transaction.
    By(Guard),
}

/// A pending verification: it has started, and the transaction's first batch has not been appended yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verification {
    guard: Guard,
    /// The lowest base sequence of the batches under verification. The first appended batch must not start above it.
    pub lowest_sequence: i32,
    epoch: i16,
    /// Whether the producer bumps its epoch with each transaction (`transaction.version` 2), so that each starts at
    /// sequence 0.
    pub supports_epoch_bump: bool,
    started_ms: i64,
}

/// The pending verifications of a partition, by producer id.
#[derive(Clone, Debug, Default)]
pub struct Verifications {
    by_producer: HashMap<i64, Verification>,
    last_guard: u64,
}

impl Verifications {
    /// Returns whether no verification is pending.
    pub fn is_empty(&self) -> bool {
        self.by_producer.is_empty()
    }

    /// Returns the producer's pending verification, if any.
    pub fn get(&self, producer_id: i64) -> Option<&Verification> {
        self.by_producer.get(&producer_id)
    }

    /// Returns whether `guard` belongs to the producer's pending verification.
    pub fn is_current(&self, producer_id: i64, guard: Guard) -> bool {
        self.get(producer_id).is_some_and(|found| found.guard == guard)
    }

    /// Starts a verification, or joins the pending one. `now_ms` is monotonic.
    pub fn begin(
        &mut self,
        producer_id: i64,
        epoch: i16,
        base_sequence: i32,
        supports_epoch_bump: bool,
        now_ms: i64,
    ) -> Guard {
        let last_guard = &mut self.last_guard;
        let found = self.by_producer.entry(producer_id).or_insert_with(|| {
            *last_guard += 1;
            Verification {
                guard: Guard(*last_guard),
                lowest_sequence: base_sequence,
                epoch,
                supports_epoch_bump,
                started_ms: now_ms,
            }
        });
        if epoch == found.epoch {
            found.lowest_sequence = found.lowest_sequence.min(base_sequence);
        } else if epoch > found.epoch {
            found.epoch = epoch;
            found.lowest_sequence = base_sequence;
        }
        found.guard
    }

    /// Clears the producer's pending verification after a transactional batch or a marker is appended. `marker_epoch`
    /// is the marker's producer epoch, or `None` for a data batch.
    ///
    /// Later batches need a new verification unless the transaction is open. If the producer bumps its epoch with each
    /// transaction, a marker carries the epoch of the next transaction, and a pending verification for that epoch is
    /// kept (Kafka: `UnifiedLog.updateProducers`).
    pub fn settle(&mut self, producer_id: i64, marker_epoch: Option<i16>) {
        if self.by_producer.is_empty() {
            return;
        }
        let is_of_next = self
            .get(producer_id)
            .is_some_and(|found| found.supports_epoch_bump && marker_epoch == Some(found.epoch));
        if !is_of_next {
            self.by_producer.remove(&producer_id);
        }
    }

    /// Expires verifications that were never completed.
    pub fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        self.by_producer
            .retain(|_, found| now_ms.saturating_sub(found.started_ms) < expiration_ms);
        shrink_if_sparse(&mut self.by_producer);
    }
}

/// Shrinks a mostly empty map, which never releases capacity by itself.
pub(crate) fn shrink_if_sparse<V>(by_producer: &mut HashMap<i64, V>) {
    if by_producer.len() < by_producer.capacity() / 4 {
        by_producer.shrink_to(by_producer.len() * 2);
    }
}
