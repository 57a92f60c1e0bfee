//! Transactional Produce: a transaction's first batch in a partition waits for verification by the coordinator.
//!
//! Older clients add the partition to the transaction before they produce, and the coordinator verifies that they did.
//! From Produce version 12, the coordinator adds the partition (KIP-890). Further batches of an open transaction need
//! no verification.

use std::sync::Arc;

use ottla_log::verification::Verified;

use super::{DataPlane, Now, SessionId};
use crate::partition_table::UNKNOWN_TOPIC_OR_PARTITION;
use crate::session::pipeline::Slot;
use crate::session::produce::PartitionResponse;
use crate::session::waiting::{Candidate, PreparedProduce, VerifyingProduce};

const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
/// The first Produce version that adds partitions to a transaction implicitly.
const ADDS_PARTITIONS_VERSION: i16 = 12;

/// A Produce request that waits for the transaction coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unverified {
    /// The connection that sent the request.
    pub session_id: SessionId,
    /// Identifies the request in `DataPlane::on_verified`.
    pub request_id: u64,
    /// Version of the request.
    pub api_version: i16,
    /// The transactional id.
    pub transactional_id: String,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The partitions in which the producer has no known open transaction.
    pub partitions: Vec<(Arc<str>, i32)>,
}

/// A partition that failed transaction verification, and the error for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedPartition {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: i32,
    /// Kafka's error code.
    pub code: i16,
    /// Error message.
    pub message: Option<String>,
}

impl DataPlane {
    /// Sets `transaction.partition.verification.enable`: whether the coordinator verifies the transactions of older
    /// clients, which add partitions with an explicit request.
    pub fn verify_transactions(&mut self, verifies: bool) {
        self.verifies_transactions = verifies;
    }

    /// Returns the new requests for the transaction coordinator. Pass each result to `on_verified`.
    pub fn take_unverified(&mut self) -> Vec<Unverified> {
        std::mem::take(&mut self.unverified)
    }

    /// Queues a verification request if one is needed. Otherwise, appends immediately.
    pub(super) fn verify(
        &mut self,
        session_id: SessionId,
        slot_id: Option<u64>,
        mut prepared: PreparedProduce,
        candidates: Vec<Candidate>,
        now: Now,
    ) {
        let batches = candidates
            .iter()
            .filter_map(|candidate| candidate.checked.as_ref()?.as_ref().ok());
        let mut producers = batches
            .map(ottla_record::validate::ValidatedBatch::view)
            .filter(|batch| batch.is_transactional())
            .map(|batch| (batch.producer_id(), batch.producer_epoch()));
        let producer = producers.next();
        if producer.is_some_and(|first| producers.any(|other| other != first)) {
            let message = "transactional records of more than one producer";
            prepared.reject_all(INVALID_PRODUCER_ID_MAPPING, message);
            self.append_verified(session_id, slot_id, prepared, std::iter::empty(), now);
            return;
        }
        let version = prepared.call.version;
        let adds = version >= ADDS_PARTITIONS_VERSION;
        let is_required = adds || self.verifies_transactions;
        let mut partitions = Vec::new();
        let mut kept = Vec::with_capacity(candidates.len());
        for mut candidate in candidates {
            let batch = match &candidate.checked {
                Some(Ok(batch)) if is_required && batch.view().is_transactional() => batch.view(),
                _ => {
                    kept.push(candidate);
                    continue;
                }
            };
            let (producer_id, epoch, sequence) = (batch.producer_id(), batch.producer_epoch(), batch.base_sequence());
            let target = candidate.target;
            let response = &mut prepared.topics[target.topic].partitions[target.partition];
            let Some(entry) = self.table.get(target.partition_id) else {
                *response = PartitionResponse::error(response.partition, UNKNOWN_TOPIC_OR_PARTITION, None);
                continue;
            };
            let begun = entry
                .partition
                .begin_verification(producer_id, epoch, sequence, adds, now.now_ms);
            candidate.verified = match begun {
                Ok(None) => Verified::Open,
                Ok(Some(guard)) => {
                    let named = &entry.topic_partition;
                    partitions.push((Arc::clone(&named.topic), named.partition));
                    Verified::By(guard)
                }
                Err(error) => {
                    let message = Some(error.to_string());
                    *response = PartitionResponse::error(response.partition, error.kafka_code(), message);
                    continue;
                }
            };
            kept.push(candidate);
        }
        let (false, Some((producer_id, producer_epoch))) = (partitions.is_empty(), producer) else {
            self.append_verified(session_id, slot_id, prepared, kept.into_iter(), now);
            return;
        };
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let (size_bytes, transactional_id) = (prepared.call.size_bytes, prepared.transactional_id.clone());
        let slot = Slot::Verifying(Box::new(VerifyingProduce {
            prepared,
            candidates: kept,
        }));
        let request_id = session.put(slot_id, slot, size_bytes);
        self.unverified.push(Unverified {
            session_id,
            request_id,
            api_version: version,
            transactional_id: transactional_id.unwrap_or_default(),
            producer_id,
            producer_epoch,
            partitions,
        });
    }

    /// Resumes a request from `take_unverified` with the coordinator's result. `rejected` lists the partitions that are
    /// not part of the transaction. Returns `false` if the request is no longer pending.
    pub fn on_verified(
        &mut self,
        session_id: SessionId,
        request_id: u64,
        rejected: &[RejectedPartition],
        now: Now,
    ) -> bool {
        let slot = self
            .sessions
            .get_mut(&session_id)
            .and_then(|session| session.slot(request_id));
        let Some(slot @ Slot::Verifying(_)) = slot else {
            return false;
        };
        let Slot::Verifying(verifying) = std::mem::replace(slot, Slot::AwaitingPython) else {
            return false;
        };
        let VerifyingProduce {
            mut prepared,
            mut candidates,
        } = *verifying;
        candidates.retain(|candidate| {
            let Verified::By(_) = candidate.verified else {
                return true;
            };
            let target = candidate.target;
            let Some(entry) = self.table.get(target.partition_id) else {
                return true; // `append_verified` reports the missing partition
            };
            let named = &entry.topic_partition;
            let found = rejected
                .iter()
                .find(|rejected| *rejected.topic == *named.topic && rejected.partition == named.partition);
            if let Some(found) = found {
                let response = &mut prepared.topics[target.topic].partitions[target.partition];
                *response = PartitionResponse::error(response.partition, found.code, found.message.clone());
            }
            found.is_none()
        });
        self.append_verified(session_id, Some(request_id), prepared, candidates.into_iter(), now);
        self.touch(session_id);
        true
    }

    /// Returns the time of the last write to each partition's oldest open transaction, in Unix ms.
    pub fn oldest_transactions_ms(&self) -> impl Iterator<Item = i64> {
        self.table
            .iter()
            .filter_map(|(_, entry)| entry.partition.oldest_transaction_ms())
    }
}
