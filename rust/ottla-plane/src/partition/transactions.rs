//! Transactions in a partition: verification of the first batch, markers and active producers.

use ottla_log::error::Result;
use ottla_log::producer_state::Checks;
use ottla_log::verification::Guard;
use ottla_record::control::TransactionMarker;
use ottla_record::validate::ValidatedBatch;

use super::changes::lock;
use super::{Appended, LogEnd, Partition};

/// A producer's state as reported to admin clients (KIP-664).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveProducer {
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// Sequence number of the producer's last record; -1 if none.
    pub last_sequence: i32,
    /// Timestamp of the producer's last batch or marker, in Unix ms.
    pub last_timestamp: i64,
    /// Epoch of the coordinator that wrote the producer's last marker; -1 if none.
    pub coordinator_epoch: i32,
    /// First offset of the producer's open transaction; -1 if none.
    pub current_txn_start_offset: i64,
}

impl Partition {
    /// Starts verifying a producer's transaction with the coordinator before a transactional batch is appended. Returns
    /// `None` if the transaction is already open and needs no verification. Non-blocking.
    ///
    /// `base_sequence` is the batch's base sequence, or -1 if it has none. `now_ms` is monotonic.
    ///
    /// # Errors
    /// `InvalidProducerEpoch`, `NotLeader`, `LogOffline`, `LogClosed`.
    pub fn begin_verification(
        &self,
        producer_id: i64,
        producer_epoch: i16,
        base_sequence: i32,
        supports_epoch_bump: bool,
        now_ms: i64,
    ) -> Result<Option<Guard>> {
        let mut state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, -1)?;
        self.check_writable(&state)?;
        state.log.producers.begin_verification(
            producer_id,
            producer_epoch,
            base_sequence,
            supports_epoch_bump,
            now_ms,
            &self.topic_partition,
        )
    }

    /// Appends the marker that ends a producer's transaction. It takes effect once the high watermark passes it.
    /// Non-blocking: never accesses the disk.
    ///
    /// # Errors
    /// `InvalidProducerEpoch`, `TransactionCoordinatorFenced`, and the errors of `append_as_leader`.
    pub fn append_marker(
        &self,
        marker: &TransactionMarker,
        transaction_version: i16,
        expected: Option<LogEnd>,
        wall_ms: i64,
    ) -> Result<Appended> {
        let batch = ValidatedBatch::of_marker(marker, wall_ms);
        self.append(batch, expected, Checks::Marker { transaction_version }, wall_ms)
    }

    /// Returns the partition's known producers, sorted by id. Non-blocking.
    ///
    /// # Errors
    /// `NotLeader`, `LogOffline`, `LogClosed`.
    pub fn active_producers(&self) -> Result<Vec<ActiveProducer>> {
        let state = lock(&self.state);
        self.check_online(&state)?;
        self.check_leader(&state, -1)?;
        let producers = state.log.producers.iter();
        let mut found: Vec<_> = producers
            .map(|(producer_id, entry)| ActiveProducer {
                producer_id,
                producer_epoch: entry.epoch,
                last_sequence: entry.last_sequence(),
                last_timestamp: entry.last_timestamp,
                coordinator_epoch: entry.coordinator_epoch,
                current_txn_start_offset: entry.txn_first_offset.unwrap_or(-1),
            })
            .collect();
        found.sort_unstable_by_key(|producer| producer.producer_id);
        Ok(found)
    }

    /// Returns the time of the last write to the oldest open transaction, in Unix ms. Non-blocking.
    pub fn oldest_transaction_ms(&self) -> Option<i64> {
        lock(&self.state).log.producers.oldest_transaction_ms()
    }
}
