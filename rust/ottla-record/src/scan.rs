//! Validates records without reading keys and values: lengths, deltas and null keys.
//!
//! This is the hot path of Produce. The scanner consumes the decompressor's chunks and retains none of them. A record
//! within one chunk is checked in a single step (about 10 ns), and a longer one field by field, so memory use does not
//! depend on a record's declared length.

use crate::batch::NO_TIMESTAMP;
use crate::records::{RecordsError, skip_headers};
use crate::varint;

/// Maximum size of the fields before a key: length 5, attributes 1, timestamp 10, offset 5, key length 5.
const PREFIX_BYTES_MAX: usize = 26;
const VARINT_BYTES_MAX: usize = 5;

/// The result of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The largest timestamp, but at least -1 (as in Kafka, timestamps below -1 are ignored).
    pub max_timestamp: i64,
    /// Smallest timestamp, `i64::MAX` without records.
    pub min_timestamp: i64,
    /// Whether some record has no key.
    pub null_key: bool,
    /// Whether the offset deltas are 0, 1, 2, ...
    pub offsets_in_order: bool,
    /// Size of the largest record in bytes, excluding its length prefix.
    pub largest_bytes: i32,
}

/// An incremental validator of the records of one batch.
#[derive(Debug)]
pub struct Scanner {
    base_timestamp: i64,
    count: i32,
    index: i32,
    found: Scan,
    stage: Stage,
    /// Remaining bytes of the current record.
    left: usize,
}

/// The position within a record that spans chunks.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Start,
    /// Skip this many bytes of a key, value or header, then read the next length.
    Skip(usize, Then),
    Length(Then),
}

/// The field whose length or count is read next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Value,
    HeaderCount,
    HeaderKey(i32),
    HeaderValue(i32),
}

impl Scanner {
    /// Creates a scanner for `count` records whose timestamps are relative to `base_timestamp`.
    pub fn new(base_timestamp: i64, count: i32) -> Self {
        let found = Scan {
            max_timestamp: NO_TIMESTAMP,
            min_timestamp: i64::MAX,
            null_key: false,
            offsets_in_order: true,
            largest_bytes: 0,
        };
        Self {
            base_timestamp,
            count,
            index: 0,
            found,
            stage: Stage::Start,
            left: 0,
        }
    }

    /// Scans the next chunk of the payload and returns the number of bytes consumed.
    ///
    /// The caller must pass the unconsumed bytes (at most a few fields) again at the start of the next chunk. With
    /// `last`, all bytes must be consumed.
    ///
    /// # Errors
    /// `Malformed`, `TrailingBytes`.
    pub fn feed(&mut self, bytes: &[u8], last: bool) -> Result<usize, RecordsError> {
        let mut at = 0;
        loop {
            match self.stage {
                Stage::Start => {
                    at = self.whole_records(bytes, at)?;
                    if self.index >= self.count {
                        return if at == bytes.len() {
                            Ok(at)
                        } else {
                            Err(RecordsError::TrailingBytes { count: self.count })
                        };
                    }
                    if !last && bytes.len() - at < PREFIX_BYTES_MAX {
                        return Ok(at);
                    }
                    self.start_long_record(bytes, &mut at)
                        .ok_or_else(|| self.malformed("length or deltas"))?;
                }
                Stage::Skip(count, then) => {
                    let now = count.min(bytes.len() - at);
                    at += now;
                    self.left -= now;
                    if now < count {
                        if last {
                            return Err(self.malformed("truncated key, value or header"));
                        }
                        self.stage = Stage::Skip(count - now, then);
                        return Ok(at);
                    }
                    self.stage = Stage::Length(then);
                }
                Stage::Length(then) => {
                    if !last && bytes.len() - at < VARINT_BYTES_MAX {
                        return Ok(at);
                    }
                    self.step(bytes, &mut at, then)
                        .ok_or_else(|| self.malformed("value, headers or length"))?;
                }
            }
        }
    }

    /// Returns the result of the scan. Call it after the whole payload has been passed to `feed`.
    ///
    /// # Errors
    /// `Malformed`, if records are missing.
    pub fn finish(&self) -> Result<Scan, RecordsError> {
        if self.index < self.count {
            return Err(self.malformed("missing"));
        }
        Ok(self.found)
    }

    fn malformed(&self, what: &'static str) -> RecordsError {
        RecordsError::Malformed {
            index: self.index,
            what,
        }
    }

    /// Checks the records from `at` on that are complete in `bytes`. Returns the position after the last of them.
    fn whole_records(&mut self, bytes: &[u8], mut at: usize) -> Result<usize, RecordsError> {
        let (mut index, mut found) = (self.index, self.found);
        let mut fault = None;
        while index < self.count {
            let mut body_at = at;
            let Some(length) = varint::read_i32(bytes, &mut body_at) else {
                break; // the length varint is truncated or too long; the caller handles both cases
            };
            let Some(body) = usize::try_from(length)
                .ok()
                .and_then(|length| bytes[body_at..].get(..length))
            else {
                break;
            };
            let Some((timestamp_delta, offset_delta, null_key)) = scan_body(body) else {
                fault = Some("a field does not fit the record's length");
                break;
            };
            let timestamp = self.base_timestamp.wrapping_add(timestamp_delta);
            found.max_timestamp = found.max_timestamp.max(timestamp);
            found.min_timestamp = found.min_timestamp.min(timestamp);
            found.null_key |= null_key;
            found.offsets_in_order &= offset_delta == index;
            found.largest_bytes = found.largest_bytes.max(length);
            at = body_at + body.len();
            index += 1;
        }
        (self.index, self.found) = (index, found);
        fault.map_or(Ok(at), |what| Err(self.malformed(what)))
    }

    fn start_long_record(&mut self, bytes: &[u8], at: &mut usize) -> Option<()> {
        let size_bytes = varint::read_i32(bytes, at)?;
        let length = usize::try_from(size_bytes).ok()?;
        let body_at = *at;
        *at += 1; // attributes
        let timestamp = self.base_timestamp.wrapping_add(varint::read_i64(bytes, at)?);
        let offset_delta = varint::read_i32(bytes, at)?;
        let key_length = varint::read_i32(bytes, at)?;
        self.left = length.checked_sub(*at - body_at)?;
        self.found.max_timestamp = self.found.max_timestamp.max(timestamp);
        self.found.min_timestamp = self.found.min_timestamp.min(timestamp);
        self.found.null_key |= key_length < 0;
        self.found.offsets_in_order &= offset_delta == self.index;
        self.found.largest_bytes = self.found.largest_bytes.max(size_bytes);
        self.skip(key_length, Then::Value)
    }

    /// Prepares to skip `length` bytes. A negative length means null and skips nothing.
    fn skip(&mut self, length: i32, then: Then) -> Option<()> {
        let length = usize::try_from(length).unwrap_or(0);
        if length > self.left {
            return None;
        }
        self.stage = Stage::Skip(length, then);
        Some(())
    }

    /// Reads one length and selects the next stage. Returns `None` if the record is malformed.
    fn step(&mut self, bytes: &[u8], at: &mut usize, then: Then) -> Option<()> {
        if let Then::HeaderKey(0) = then {
            if self.left != 0 {
                return None;
            }
            self.index += 1;
            self.stage = Stage::Start;
            return Some(());
        }
        let before = *at;
        let length = varint::read_i32(bytes, at)?;
        self.left = self.left.checked_sub(*at - before)?;
        match then {
            Then::Value => self.skip(length, Then::HeaderCount),
            Then::HeaderCount | Then::HeaderKey(_) if length < 0 => None,
            Then::HeaderCount => {
                self.stage = Stage::Length(Then::HeaderKey(length));
                Some(())
            }
            Then::HeaderKey(count) => self.skip(length, Then::HeaderValue(count)),
            Then::HeaderValue(count) => self.skip(length, Then::HeaderKey(count - 1)),
        }
    }
}

/// Returns the timestamp delta, the offset delta and whether the key is null, or `None` if the record is malformed.
#[inline]
fn scan_body(body: &[u8]) -> Option<(i64, i32, bool)> {
    let mut at = 1; // attributes
    let timestamp_delta = varint::read_i64(body, &mut at)?;
    let offset_delta = varint::read_i32(body, &mut at)?;
    let key_length = varint::read_i32(body, &mut at)?;
    at += key_length.max(0) as usize;
    let value_length = varint::read_i32(body, &mut at)?;
    at += value_length.max(0) as usize;
    let header_count = varint::read_i32(body, &mut at)?;
    if header_count != 0 {
        if header_count < 0 {
            return None;
        }
        skip_headers(body, &mut at, header_count)?;
    }
    (at == body.len()).then_some((timestamp_delta, offset_delta, key_length < 0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::BatchView;
    use crate::builder::{BatchOptions, NewRecord, build_batch};
    use crate::records::Records;

    type Blob = Option<Vec<u8>>;

    fn payloads() -> impl Strategy<Value = (Vec<u8>, i32)> {
        let blob = || proptest::option::of(proptest::collection::vec(any::<u8>(), 0..90));
        let headers = proptest::collection::vec((proptest::collection::vec(any::<u8>(), 0..40), blob()), 0..3);
        let record = (blob(), blob(), -1i64..5_000_000_000, headers);
        proptest::collection::vec(record, 0..40).prop_map(|records| payload(&records))
    }

    #[allow(clippy::type_complexity)] // key, value, timestamp, headers
    fn payload(records: &[(Blob, Blob, i64, Vec<(Vec<u8>, Blob)>)]) -> (Vec<u8>, i32) {
        let headers: Vec<Vec<_>> = records
            .iter()
            .map(|(_, _, _, headers)| {
                headers
                    .iter()
                    .map(|(key, value)| (&key[..], value.as_deref()))
                    .collect()
            })
            .collect();
        let new = records
            .iter()
            .zip(&headers)
            .map(|((key, value, timestamp_ms, _), headers)| NewRecord {
                timestamp_ms: *timestamp_ms,
                key: key.as_deref(),
                value: value.as_deref(),
                headers,
            });
        let batch = build_batch(BatchOptions::default(), new).unwrap();
        let view = BatchView::parse(&batch).unwrap();
        (view.payload().to_vec(), view.record_count())
    }

    /// Computes the expected scan result by decoding every record.
    fn by_reading(payload: &[u8], count: i32) -> Result<Scan, RecordsError> {
        let mut scan = Scanner::new(0, count).found;
        for (index, record) in (0..).zip(Records::new(payload, count)) {
            let record = record?;
            scan.max_timestamp = scan.max_timestamp.max(record.timestamp_delta);
            scan.min_timestamp = scan.min_timestamp.min(record.timestamp_delta);
            scan.null_key |= record.key.is_none();
            scan.offsets_in_order &= record.offset_delta == index;
        }
        let mut at = 0;
        while at < payload.len() {
            let size_bytes = varint::read_i32(payload, &mut at).unwrap();
            scan.largest_bytes = scan.largest_bytes.max(size_bytes);
            at += size_bytes as usize;
        }
        Ok(scan)
    }

    /// Scans the payload in chunks, cycling through `sizes`.
    fn by_pieces(payload: &[u8], count: i32, sizes: &[usize]) -> Result<Scan, RecordsError> {
        let mut scanner = Scanner::new(0, count);
        let (mut window, mut rest) = (Vec::new(), payload);
        for size in sizes.iter().cycle() {
            let (piece, later) = rest.split_at(rest.len().min(*size));
            rest = later;
            window.extend_from_slice(piece);
            let used = scanner.feed(&window, rest.is_empty())?;
            window.drain(..used);
            if rest.is_empty() {
                break;
            }
            assert!(window.len() < PREFIX_BYTES_MAX, "{} bytes are kept", window.len());
        }
        scanner.finish()
    }

    proptest! {
        #[test]
        fn chunk_boundaries_do_not_affect_the_result(
            (payload, count) in payloads(),
            sizes in proptest::collection::vec(1usize..120, 1..6),
        ) {
            prop_assert_eq!(by_pieces(&payload, count, &sizes), by_reading(&payload, count));
        }

        #[test]
        fn scanning_detects_the_same_corruption_as_reading(
            (mut payload, count) in payloads(),
            count_change in -1i32..=1,
            corruption in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            sizes in proptest::collection::vec(1usize..120, 1..6),
        ) {
            for (at, byte) in corruption {
                if !payload.is_empty() {
                    let at = at.index(payload.len());
                    payload[at] = byte;
                }
            }
            let count = (count + count_change).max(0);
            let (read, whole) = (by_reading(&payload, count), by_pieces(&payload, count, &[usize::MAX]));
            prop_assert_eq!(read.is_ok(), whole.is_ok(), "{:?} {:?}", read, whole);
            let pieces = by_pieces(&payload, count, &sizes);
            prop_assert_eq!(whole.is_ok(), pieces.is_ok(), "{:?} {:?}", whole, pieces);
            if let (Ok(read), Ok(whole), Ok(pieces)) = (read, whole, pieces) {
                prop_assert_eq!(read, whole);
                prop_assert_eq!(read, pieces);
            }
        }
    }
}
