//! `.txnindex`: the aborted transactions whose abort marker lies in the segment (Kafka: `TransactionIndex`, `AbortedTxn`).

use crate::index::{IndexEntries, IndexEntry};

const VERSION: i16 = 0;

/// A row: `version i16, producer_id i64, first_offset i64, last_offset i64, last_stable_offset i64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTxnRow {
    /// The producer.
    pub producer_id: i64,
    /// First offset of the transaction.
    pub first_offset: i64,
    /// Offset of the abort marker.
    pub last_offset: i64,
    /// The last stable offset after this transaction ended.
    pub last_stable_offset: i64,
}

/// Adds rows to a checksum of the rows before them. The file has none, so the manifest keeps it. That of no rows is 0.
pub fn digest(before: u32, rows: impl IntoIterator<Item = AbortedTxnRow>) -> u32 {
    let mut bytes = Vec::new();
    rows.into_iter().for_each(|row| row.encode(&mut bytes));
    crc32c::crc32c_append(before, &bytes)
}

impl IndexEntry for AbortedTxnRow {
    const SIZE_BYTES: usize = 34;
    const SUFFIX: &'static str = "txnindex";

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&VERSION.to_be_bytes());
        for field in [
            self.producer_id,
            self.first_offset,
            self.last_offset,
            self.last_stable_offset,
        ] {
            out.extend_from_slice(&field.to_be_bytes());
        }
    }

    fn decode(bytes: &[u8]) -> Self {
        let field = |number: usize| {
            let start = 2 + number * 8;
            i64::from_be_bytes(bytes[start..start + 8].try_into().expect("eight bytes"))
        };
        Self {
            producer_id: field(0),
            first_offset: field(1),
            last_offset: field(2),
            last_stable_offset: field(3),
        }
    }
}

impl IndexEntries<AbortedTxnRow> {
    /// Returns whether the rows are ordered and plausible for a segment that starts at `base_offset`.
    ///
    /// A zeroed row, as left by a power failure, is invalid: a transaction has a record before its marker.
    pub fn is_sane(&self, base_offset: i64) -> bool {
        let mut before = base_offset - 1;
        self.bytes_from(0)
            .chunks_exact(AbortedTxnRow::SIZE_BYTES)
            .all(|row| row[..2] == VERSION.to_be_bytes())
            && self.iter().all(|row| {
                let ascends = row.last_offset > before;
                before = row.last_offset;
                // The last stable offset may be that of an older transaction, still open when this one ended.
                ascends
                    && (0..row.last_offset).contains(&row.first_offset)
                    && (0..=row.last_offset.saturating_add(1)).contains(&row.last_stable_offset)
            })
    }
}
