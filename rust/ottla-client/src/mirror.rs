//! Rewrites the batches of a `read_committed` fetch for a copy that keeps their offsets. Format v2 is never
//! decompressed.
//!
//! The copy has no transactions and no producer ids: aborted batches and markers become gaps. No state is needed
//! between fetches, because each response lists every aborted transaction that overlaps it.

use std::collections::HashSet;

use ottla_record::batch::{
    BATCH_OVERHEAD, BatchError, BatchView, HeaderFields, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    NO_SEQUENCE,
};
use ottla_record::compression::EXPANSION_LIMIT_BYTES;
use ottla_record::control::{MarkerType, TransactionMarker};
use ottla_record::legacy::StoredBatch;

/// The batches to append to a copy. They all come from one leader epoch of the source.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Mirrored {
    /// The rewritten batches.
    pub batches: Vec<u8>,
    /// The offset of the next fetch.
    pub next_offset: i64,
    /// The source's leader epoch, or -1 for formats v0 and v1.
    pub leader_epoch: i32,
    /// The number of records in `batches`.
    pub records: i64,
    /// Whether the source has removed records from this range, as compaction does.
    pub has_holes: bool,
    /// Why the batch at `next_offset` is corrupt, if it is.
    pub error: Option<String>,
}

/// Rewrites `data`, which was fetched at `offset`. `aborted` holds (producer id, first offset), in any order.
///
/// Stops before a truncated batch, a corrupt one, or one of another leader epoch.
pub fn rewrite(data: &[u8], offset: i64, aborted: &[(i64, i64)]) -> Mirrored {
    let mut made = Mirrored {
        batches: Vec::with_capacity(data.len()),
        next_offset: offset,
        leader_epoch: NO_LEADER_EPOCH,
        ..Mirrored::default()
    };
    made.error = copy_batches(data, aborted, &mut made).err();
    made
}

fn copy_batches(data: &[u8], aborted: &[(i64, i64)], made: &mut Mirrored) -> Result<(), String> {
    let offset = made.next_offset;
    let mut aborted = aborted.to_vec();
    aborted.sort_unstable_by_key(|&(_, first)| first);
    let mut aborted = aborted.into_iter().peekable();
    let mut aborting = HashSet::new();
    let (mut rest, mut buffer) = (data, [0; BATCH_OVERHEAD]);
    while !rest.is_empty() {
        let stored = match StoredBatch::parse(rest, &mut buffer) {
            Ok(stored) => stored,
            Err(BatchError::Truncated { .. }) => break,
            Err(error) => return Err(error.to_string()),
        };
        rest = &rest[stored.bytes().len()..];
        let bytes = stored.to_v2(EXPANSION_LIMIT_BYTES).map_err(|error| error.to_string())?;
        let batch = BatchView::parse(&bytes).map_err(|error| error.to_string())?;
        let fields = HeaderFields::of(&batch).map_err(|error| error.to_string())?;
        let has_begun = made.next_offset > offset;
        // The CRC does not cover the base offset.
        let base_min = if has_begun { made.next_offset } else { 0 };
        if fields.base_offset < base_min || batch.next_offset() <= fields.base_offset {
            return Err(format!("its base offset {} is out of order", fields.base_offset));
        }
        if has_begun && fields.partition_leader_epoch != made.leader_epoch {
            break;
        }
        while let Some((producer_id, _)) = aborted.next_if(|&(_, first)| first <= batch.last_offset()) {
            aborting.insert(producer_id);
        }
        let is_aborted = fields.transactional && aborting.contains(&fields.producer_id);
        if fields.control && fields.record_count > 0 {
            let marker = TransactionMarker::parse(&batch).map_err(|error| error.to_string())?;
            if marker.is_some_and(|marker| marker.marker_type == MarkerType::Abort) {
                aborting.remove(&fields.producer_id);
            }
        }
        if batch.next_offset() <= offset {
            continue;
        }
        made.has_holes |= fields.base_offset > made.next_offset || fields.record_count <= fields.last_offset_delta;
        (made.next_offset, made.leader_epoch) = (batch.next_offset(), fields.partition_leader_epoch);
        if fields.control || is_aborted || fields.record_count == 0 {
            continue;
        }
        let start = made.batches.len();
        made.batches.extend_from_slice(&bytes);
        if batch.has_producer_id() || fields.transactional || fields.base_sequence != NO_SEQUENCE {
            let plain = HeaderFields {
                transactional: false,
                producer_id: NO_PRODUCER_ID,
                producer_epoch: NO_PRODUCER_EPOCH,
                base_sequence: NO_SEQUENCE,
                ..fields
            };
            plain.write(&mut made.batches[start..]);
        }
        made.records += i64::from(fields.record_count);
    }
    Ok(())
}
