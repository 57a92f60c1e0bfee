//! The per-partition sequence numbers of an idempotent producer (KIP-98).

use std::collections::HashMap;
use std::sync::Arc;

use ottla_record::builder::BatchOptions;

use crate::producer_batch::{Numbering, ProducerBatch};

/// The next sequence number of each partition. Without a producer id, batches get no sequence numbers.
#[derive(Debug, Default)]
pub struct Sequences {
    /// The producer id and epoch.
    producer: Option<(i64, i16)>,
    next: HashMap<(Arc<str>, i32), i32>,
}

impl Sequences {
    /// Sets the producer id and epoch, and restarts all sequences at 0. A negative id means no producer id.
    pub fn restart(&mut self, producer_id: i64, producer_epoch: i16) {
        self.producer = (producer_id >= 0).then_some((producer_id, producer_epoch));
        self.next.clear();
    }

    /// Assigns a batch's producer id, epoch and base sequence, and returns them. A retried batch keeps the values of
    /// its first attempt.
    pub fn number<H>(&mut self, batch: &mut ProducerBatch<H>) -> BatchOptions {
        if let (None, Some(producer)) = (batch.numbering, self.producer) {
            let next = self
                .next
                .entry((Arc::clone(&batch.topic), batch.partition))
                .or_default();
            batch.numbering = Some(Numbering {
                producer,
                base_sequence: *next,
            });
            *next = next.wrapping_add(batch.record_count()) & i32::MAX;
        }
        batch
            .numbering
            .map_or_else(BatchOptions::default, |numbering| BatchOptions {
                producer_id: numbering.producer.0,
                producer_epoch: numbering.producer.1,
                base_sequence: numbering.base_sequence,
                ..BatchOptions::default()
            })
    }

    /// Clears a batch's sequence numbers, and returns whether it had any.
    ///
    /// `is_rejected` means that the broker definitely has not written the batch. The next batch then reuses the sequence
    /// numbers.
    pub fn reset_sequences<H>(&mut self, batch: &mut ProducerBatch<H>, is_rejected: bool) -> bool {
        let Some(numbering) = batch.numbering.take() else {
            return false;
        };
        if is_rejected && Some(numbering.producer) == self.producer {
            let partition = (Arc::clone(&batch.topic), batch.partition);
            self.next.insert(partition, numbering.base_sequence);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::builder::NewRecord;

    use super::*;

    fn batch(partition: i32) -> ProducerBatch<()> {
        let mut batch = ProducerBatch::new("t".into(), partition, (), 0, 0);
        batch.append(&NewRecord::default());
        batch.append(&NewRecord::default());
        batch
    }

    fn number(sequences: &mut Sequences, batch: &mut ProducerBatch<()>) -> (i64, i32) {
        let options = sequences.number(batch);
        (options.producer_id, options.base_sequence)
    }

    #[test]
    fn a_batch_keeps_its_sequences_under_a_new_producer_id_and_they_are_not_reused() {
        let (mut sequences, mut second) = (Sequences::default(), batch(0));
        assert_eq!(number(&mut sequences, &mut batch(0)), (-1, -1));
        sequences.restart(7, 0);
        assert_eq!(number(&mut sequences, &mut batch(0)), (7, 0));
        assert_eq!(number(&mut sequences, &mut batch(1)), (7, 0));
        assert_eq!(number(&mut sequences, &mut second), (7, 2));
        sequences.restart(8, 0);
        assert_eq!(number(&mut sequences, &mut second), (7, 2));
        assert!(sequences.reset_sequences(&mut second, true));
        assert_eq!(number(&mut sequences, &mut second), (8, 0));
    }

    #[test]
    fn sequences_are_reused_only_after_a_rejection_and_wrap_around() {
        let mut sequences = Sequences::default();
        sequences.restart(7, 0);
        sequences.next.insert(("t".into(), 0), i32::MAX);
        for (is_rejected, base_sequence) in [(true, i32::MAX), (false, i32::MAX), (false, 1)] {
            let mut one = batch(0);
            assert_eq!(number(&mut sequences, &mut one), (7, base_sequence));
            sequences.reset_sequences(&mut one, is_rejected);
        }
    }
}
