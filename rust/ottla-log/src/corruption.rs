//! Distinguishes a torn write from corruption, and from data in a newer format.
//!
//! A write interrupted by a crash leaves invalid bytes with no valid batch after them. A power failure can also leave
//! zeroed sectors (which never reached the disk, in an append-only file) followed by valid data. Any other invalid data
//! was once complete and has been corrupted.

use std::io;

use ottla_record::batch::{BATCH_OVERHEAD, BatchHeader, BatchView, LOG_OVERHEAD, MAGIC};
use ottla_record::legacy::{self, is_legacy};

use crate::fs::LogFile;

const SECTOR_BYTES: usize = 512;
/// Position of the magic byte, which gives the format. In all formats so far it follows the offset and the length.
const MAGIC_AT: usize = 16;
/// The shortest message of the oldest format.
const ENTRY_BYTES_MIN: usize = LOG_OVERHEAD + 14;
/// Magic values that are assumed to be future formats rather than garbage.
const LATER_MAGICS: std::ops::RangeInclusive<u8> = MAGIC as u8 + 1..=15;
/// Number of bytes scanned at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// The classification of invalid bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// An incomplete write, which is to be truncated.
    Torn,
    /// Corruption, with the reason.
    Corrupt(String),
}

/// Classifies the invalid bytes at `bad_at`, where a batch at or above `next_offset` was expected.
///
/// `on_reached` is called with the position that the scan has reached.
pub fn classify(
    file: &dyn LogFile,
    bad_at: u64,
    size_bytes: u64,
    next_offset: i64,
    after_power_failure: bool,
    on_reached: &dyn Fn(u64),
) -> io::Result<Verdict> {
    let mut head = [0; LOG_OVERHEAD + 5];
    let read = file.read_at(&mut head, bad_at)?;
    // An interrupted write by this broker never looks like the start of a batch in a newer format.
    if let Some(magic) = later_magic(&head[..read], next_offset) {
        return Ok(Verdict::Corrupt(format!(
            "this looks like format v{magic}, which a later version writes, and is left unchanged"
        )));
    }
    let Some(next_position) = find_batch(file, bad_at + 1, size_bytes, next_offset, on_reached)? else {
        return Ok(Verdict::Torn);
    };
    if after_power_failure {
        // The valid batch that follows may start inside a lost (zeroed) sector, because its offset and length fields
        // begin with zeros. So include those zeros in the range that is checked.
        let mut start = [0; LOG_OVERHEAD];
        file.read_exact_at(&mut start, next_position)?;
        if has_lost_sector(file, bad_at, next_position + zeros_at_start(&start) as u64)? {
            return Ok(Verdict::Torn);
        }
    }
    Ok(Verdict::Corrupt(format!(
        "a whole batch follows at byte {next_position}"
    )))
}

/// Returns the first position in `from..end` of a complete batch, in any format, with a valid checksum and a plausible
/// offset.
pub fn find_batch(
    file: &dyn LogFile,
    from: u64,
    end: u64,
    next_offset: i64,
    on_reached: &dyn Fn(u64),
) -> io::Result<Option<u64>> {
    let mut buffer = Vec::new();
    let mut from = from;
    while from + (ENTRY_BYTES_MIN as u64) <= end {
        on_reached(from);
        // Skip holes in a sparse file. A header has a non-zero length field, so it can start at most `LOG_OVERHEAD - 1`
        // bytes before the end of a hole.
        from = from.max(file.next_data(from)?.saturating_sub(LOG_OVERHEAD as u64 - 1));
        let len = usize::try_from(end.saturating_sub(from))
            .unwrap_or(usize::MAX)
            .min(CHUNK_BYTES);
        buffer.resize(len, 0);
        let read = file.read_at(&mut buffer, from)?;
        buffer.truncate(read);
        // A header may span the chunk boundary, so the bytes that cannot be checked here start the next chunk.
        let is_last = from + read as u64 >= end;
        let Some(last) = read.checked_sub(if is_last { ENTRY_BYTES_MIN } else { BATCH_OVERHEAD }) else {
            return Ok(None);
        };
        let mut at = 0;
        while at <= last {
            let rest = &buffer[at..];
            let zeros = zeros_at_start(rest);
            if zeros >= LOG_OVERHEAD {
                at += zeros + 1 - LOG_OVERHEAD;
                continue;
            }
            let position = from + at as u64;
            if later_magic(rest, next_offset).is_some() && is_chained(file, position, end, next_offset)? {
                return Ok(Some(position));
            }
            if let Some(size_bytes) = possible_size(rest, next_offset)
                && position + size_bytes as u64 <= end
            {
                let mut entry = vec![0; size_bytes];
                file.read_exact_at(&mut entry, position)?;
                if is_whole(&entry) {
                    return Ok(Some(position));
                }
            }
            at += 1;
        }
        from += at as u64;
    }
    Ok(None)
}

/// Returns the number of leading zeros in `bytes`. For a page or more, the result is a lower bound.
fn zeros_at_start(bytes: &[u8]) -> usize {
    const PAGE: [u8; 4096] = [0; 4096];
    if bytes.first() != Some(&0) {
        return 0;
    }
    let pages = bytes
        .chunks_exact(PAGE.len())
        .take_while(|chunk| *chunk == PAGE)
        .count();
    if pages > 0 {
        return pages * PAGE.len();
    }
    let first = &bytes[..bytes.len().min(PAGE.len())];
    first.iter().position(|&byte| byte != 0).unwrap_or(first.len())
}

/// Returns the size of the batch at the start of `bytes`, if its header is plausible.
fn possible_size(bytes: &[u8], next_offset: i64) -> Option<usize> {
    let size_bytes = if is_legacy(bytes) {
        legacy::possible_size(bytes)
    } else if bytes[MAGIC_AT] == MAGIC as u8 {
        let header = BatchHeader::parse(bytes).ok();
        header
            .filter(|header| header.last_offset_delta() >= 0 && header.record_count() >= 0)
            .map(BatchHeader::size_bytes)
    } else {
        None
    };
    size_bytes.filter(|_| is_near(bytes, next_offset))
}

fn is_whole(entry: &[u8]) -> bool {
    if is_legacy(entry) {
        legacy::is_message(entry)
    } else {
        BatchView::parse(entry).is_ok_and(|batch| batch.verify_crc().is_ok())
    }
}

/// Returns the magic byte if `head` looks like the start of a batch in a future format.
pub(crate) fn later_magic(head: &[u8], next_offset: i64) -> Option<u8> {
    let magic = *head.get(MAGIC_AT)?;
    let has_length = head[LOG_OVERHEAD - 4] < 0x80 && head[LOG_OVERHEAD - 4..LOG_OVERHEAD] != [0; 4];
    (LATER_MAGICS.contains(&magic) && has_length && is_near(head, next_offset)).then_some(magic)
}

/// Returns whether an apparent batch in a future format ends at the end of the log or at another such batch.
fn is_chained(file: &dyn LogFile, position: u64, end: u64, next_offset: i64) -> io::Result<bool> {
    let mut head = [0; LOG_OVERHEAD + 5];
    file.read_exact_at(&mut head, position)?;
    let length = u32::from_be_bytes([head[8], head[9], head[10], head[11]]);
    let next_position = position + LOG_OVERHEAD as u64 + u64::from(length);
    let read = if next_position < end {
        file.read_at(&mut head, next_position)?
    } else {
        0
    };
    Ok(next_position == end || later_magic(&head[..read], next_offset).is_some())
}

/// Returns whether the entry's offset is plausible for a log that ends at `next_offset`.
fn is_near(entry: &[u8], next_offset: i64) -> bool {
    let Some(field) = entry.first_chunk::<8>() else {
        return false;
    };
    let offset = i64::from_be_bytes(*field);
    offset >= next_offset && offset - next_offset <= i64::from(i32::MAX)
}

/// Returns whether `from..end` contains a sector that was lost in a power failure.
///
/// A lost sector is either all zeros, or zero from `from` up to the next sector boundary. The second case arises if the
/// sector last reached the disk when the file was only `from` bytes long.
fn has_lost_sector(file: &dyn LogFile, from: u64, end: u64) -> io::Result<bool> {
    let sector = SECTOR_BYTES as u64;
    let mut rest = vec![0; (from.next_multiple_of(sector).min(end) - from) as usize];
    file.read_exact_at(&mut rest, from)?;
    // Fewer than eight zeros prove nothing: a valid batch starts with the high bytes of its offset, which are usually
    // zero.
    if rest.len() >= size_of::<i64>() && rest.iter().all(|&byte| byte == 0) {
        return Ok(true);
    }
    let mut position = from.next_multiple_of(sector);
    let mut buffer = vec![0; CHUNK_BYTES];
    while position + sector <= end {
        let len = usize::try_from(end - position).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let read = file.read_at(&mut buffer[..len], position)?;
        if buffer[..read]
            .chunks_exact(SECTOR_BYTES)
            .any(|sector| sector.iter().all(|&byte| byte == 0))
        {
            return Ok(true);
        }
        position += (read.max(1) as u64).next_multiple_of(sector);
    }
    Ok(false)
}
