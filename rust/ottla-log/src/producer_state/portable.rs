//! The producer state as an object store holds it. Unlike Kafka's snapshot, it has all five batches of each producer,
//! so that a broker without the log still recognizes every retry.

use ottla_record::wire::{Reader, WireError, Writer};

use super::{ProducerBatch, ProducerEntry, ProducerState};

impl ProducerState {
    /// Encodes the producers that have an open transaction or for whose id `is_active` holds.
    pub fn encode_portable(&self, is_active: impl Fn(i64) -> bool) -> Vec<u8> {
        let kept = self.iter();
        let mut kept: Vec<_> = kept
            .filter(|(producer_id, entry)| entry.txn_first_offset.is_some() || is_active(*producer_id))
            .collect();
        kept.sort_unstable_by_key(|(producer_id, _)| *producer_id);
        let mut out = Writer::with_capacity(kept.len() * 64);
        for (producer_id, entry) in kept {
            out.i64(producer_id);
            out.i16(entry.epoch);
            out.i32(entry.coordinator_epoch);
            out.i64(entry.last_timestamp);
            out.i64(entry.txn_first_offset.unwrap_or(-1));
            out.i16(i16::from(entry.batch_count));
            for batch in entry.batches() {
                out.i32(batch.last_sequence);
                out.i64(batch.last_offset);
                out.i32(batch.offset_delta);
                out.i64(batch.timestamp);
            }
        }
        out.into_bytes()
    }

    /// Decodes the result of `encode_portable`.
    ///
    /// # Errors
    /// The content is truncated.
    pub fn decode_portable(content: &[u8]) -> Result<Self, WireError> {
        let (mut state, mut reader) = (Self::default(), Reader::new(content));
        while reader.left() > 0 {
            let producer_id = reader.i64()?;
            let mut entry = ProducerEntry {
                epoch: reader.i16()?,
                coordinator_epoch: reader.i32()?,
                last_timestamp: reader.i64()?,
                txn_first_offset: Some(reader.i64()?).filter(|offset| *offset >= 0),
                ..ProducerEntry::EMPTY
            };
            for _ in 0..reader.i16()? {
                entry.push(ProducerBatch {
                    last_sequence: reader.i32()?,
                    last_offset: reader.i64()?,
                    offset_delta: reader.i32()?,
                    timestamp: reader.i64()?,
                });
            }
            if let Some(first_offset) = entry.txn_first_offset {
                state.ongoing.insert(first_offset, producer_id);
            }
            state.producers.insert(producer_id, entry);
        }
        Ok(state)
    }

    /// Returns the offset of the newest transaction marker that is not below the high watermark.
    pub fn last_unreplicated_marker(&self) -> Option<i64> {
        self.unreplicated.values().map(|(_, offset)| *offset).max()
    }
}
