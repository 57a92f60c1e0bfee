//! Transaction tracking for the cleaner: which batches are aborted, and which markers have no records left (Kafka:
//! `CleanedTransactionMetadata`).

use std::collections::{HashMap, HashSet};

use ottla_record::batch::{BatchHeader, BatchView};
use ottla_record::control::{ControlType, MarkerType};
use ottla_record::records::{Records, RecordsError};

use super::filter::EXPANSION_LIMIT_BYTES;
use crate::txn_index::AbortedTxnRow;

/// The transaction state during a pass over the batches of a log, in offset order.
#[derive(Debug)]
pub(crate) struct CleanedTransactions {
    /// The aborted transactions, sorted by first offset.
    aborted: Vec<AbortedTxnRow>,
    /// Number of aborted transactions that the pass has reached.
    begun: usize,
    /// The aborted transactions that span the current offset, by producer id. The flag is set once a batch of the
    /// transaction has been seen.
    ongoing_aborted: HashMap<i64, (AbortedTxnRow, bool)>,
    /// Producers that have a batch after their last marker.
    ongoing_committed: HashSet<i64>,
}

/// Whether a marker is still needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Marker {
    /// The marker must be kept, for example because its transaction still had batches at the start of this pass.
    Needed,
    /// The marker ends an aborted transaction that still had batches, so its row stays in the transaction index.
    NeededWithRow(AbortedTxnRow),
    /// No batch of the transaction remains. The marker may be removed after its delete horizon.
    Discardable,
}

impl CleanedTransactions {
    /// Creates the state from the log's aborted transactions, in any order.
    pub(crate) fn new(mut aborted: Vec<AbortedTxnRow>) -> Self {
        aborted.sort_unstable_by_key(|row| (row.first_offset, row.producer_id));
        aborted.dedup();
        Self {
            aborted,
            begun: 0,
            ongoing_aborted: HashMap::new(),
            ongoing_committed: HashSet::new(),
        }
    }

    fn begin_up_to(&mut self, offset: i64) {
        while let Some(row) = self.aborted.get(self.begun).filter(|row| row.first_offset <= offset) {
            self.ongoing_aborted.entry(row.producer_id).or_insert((*row, false));
            self.begun += 1;
        }
    }

    /// Processes a data batch. Returns whether it belongs to an aborted transaction.
    pub(crate) fn on_batch(&mut self, header: BatchHeader<'_>) -> bool {
        self.begin_up_to(header.last_offset());
        if !header.is_transactional() {
            return false;
        }
        let Some((_, seen)) = self.ongoing_aborted.get_mut(&header.producer_id()) else {
            self.ongoing_committed.insert(header.producer_id());
            return false;
        };
        *seen = true;
        true
    }

    /// Processes a control batch.
    ///
    /// # Errors
    /// Fails if the control record cannot be read.
    pub(crate) fn on_control_batch(&mut self, batch: &BatchView<'_>) -> Result<Marker, RecordsError> {
        self.begin_up_to(batch.last_offset());
        let payload = batch.decompressed(EXPANSION_LIMIT_BYTES)?;
        let Some(record) = Records::new(&payload, batch.record_count()).next() else {
            return Ok(Marker::Discardable); // an earlier cleaning round removed the control record
        };
        let producer_id = batch.producer_id();
        Ok(match record?.key.and_then(ControlType::parse) {
            Some(ControlType::Marker(MarkerType::Abort)) => match self.ongoing_aborted.remove(&producer_id) {
                Some((row, true)) => Marker::NeededWithRow(row),
                _ => Marker::Discardable,
            },
            Some(ControlType::Marker(MarkerType::Commit)) => {
                if self.ongoing_committed.remove(&producer_id) {
                    Marker::Needed
                } else {
                    Marker::Discardable
                }
            }
            _ => Marker::Needed,
        })
    }
}
