//! Cuts a batch down to a range of its records, for share groups that deliver a large batch in small parts.
//!
//! A slice looks like a compacted batch: it keeps the header's offset and sequence ranges, and lacks the other records.

use crate::batch::{BATCH_OVERHEAD, BatchView, HeaderFields};
use crate::compression::Codec;
use crate::records::{Records, RecordsError};

/// A decompressed batch with the position of each record.
#[derive(Debug)]
pub struct BatchSlicer {
    fields: HeaderFields,
    payload: Vec<u8>,
    /// The offset delta and the position in `payload` of each record.
    records: Vec<(i32, usize)>,
}

impl BatchSlicer {
    /// Indexes a batch whose records expand to at most `limit_bytes`.
    ///
    /// # Errors
    /// The batch is corrupt or too large. Its CRC is checked, because a slice gets a new one.
    pub fn new(batch: BatchView<'_>, limit_bytes: usize) -> Result<Self, RecordsError> {
        batch.verify_crc()?;
        let payload = batch.decompressed(limit_bytes)?.into_owned();
        let mut records: Vec<(i32, usize)> = Vec::new();
        let mut walk = Records::new(&payload, batch.record_count());
        let mut position = 0;
        while let Some(record) = walk.next() {
            records.push((record?.offset_delta, position));
            position = walk.position();
        }
        let fields = HeaderFields::of(&batch)?;
        Ok(Self {
            fields,
            payload,
            records,
        })
    }

    /// Returns the memory that it holds.
    pub fn size_bytes(&self) -> usize {
        self.payload.len() + size_of_val(&self.records[..])
    }

    /// Returns an uncompressed batch with the records from `first_offset` to `last_offset`, inclusive.
    pub fn slice(&self, first_offset: i64, last_offset: i64) -> Vec<u8> {
        let offset = |delta: i32| self.fields.base_offset + i64::from(delta);
        let begin = self.records.partition_point(|&(delta, _)| offset(delta) < first_offset);
        let count = self.records[begin..].partition_point(|&(delta, _)| offset(delta) <= last_offset);
        let position = |index: usize| self.records.get(index).map_or(self.payload.len(), |&(_, at)| at);
        let mut bytes = vec![0; BATCH_OVERHEAD];
        bytes.extend_from_slice(&self.payload[position(begin)..position(begin + count)]);
        let fields = HeaderFields {
            codec: Codec::None,
            record_count: i32::try_from(count).unwrap_or(i32::MAX),
            ..self.fields
        };
        fields.write(&mut bytes);
        bytes
    }
}
