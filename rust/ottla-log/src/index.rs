//! Code shared by the offset index and the time index: fixed-size, big-endian, ascending entries without a checksum.
//!
//! Entries keep their on-disk encoding in memory: a lookup is a binary search over the bytes, and a flush is a copy.

use std::marker::PhantomData;

use crate::lazy_box::Empty;

/// An entry of an index file.
pub trait IndexEntry: Copy {
    /// Size in the file, in bytes.
    const SIZE_BYTES: usize;
    /// Suffix of the file's name.
    const SUFFIX: &'static str;
    /// Appends the entry's bytes.
    fn encode(self, out: &mut Vec<u8>);
    /// Reads an entry from exactly `SIZE_BYTES` bytes.
    fn decode(bytes: &[u8]) -> Self;
}

/// The entries of an index, or a contiguous range of them, in their on-disk encoding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexEntries<E> {
    bytes: Vec<u8>,
    entry: PhantomData<E>,
}

impl<E> Default for IndexEntries<E> {
    fn default() -> Self {
        Self {
            bytes: Vec::new(),
            entry: PhantomData,
        }
    }
}

impl<E: IndexEntry> IndexEntries<E> {
    /// Wraps the content of an index file. Returns `None` if its size is not a multiple of the entry size.
    pub fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        bytes.len().is_multiple_of(E::SIZE_BYTES).then_some(Self {
            bytes,
            entry: PhantomData,
        })
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.bytes.len() / E::SIZE_BYTES
    }

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the entry at index `number`.
    pub fn get(&self, number: usize) -> Option<E> {
        let start = number * E::SIZE_BYTES;
        self.bytes.get(start..start + E::SIZE_BYTES).map(E::decode)
    }

    /// Returns the last entry.
    pub fn last(&self) -> Option<E> {
        self.len().checked_sub(1).and_then(|number| self.get(number))
    }

    /// Returns the last entry for which `is_at_or_below` holds; it must hold for a prefix of the entries.
    pub fn floor(&self, is_at_or_below: impl Fn(&E) -> bool) -> Option<E> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = E::decode(&self.bytes[middle * E::SIZE_BYTES..(middle + 1) * E::SIZE_BYTES]);
            if is_at_or_below(&entry) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.checked_sub(1).and_then(|number| self.get(number))
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: E) {
        entry.encode(&mut self.bytes);
    }

    /// Keeps the first `len` entries.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len * E::SIZE_BYTES);
    }

    /// Removes the first `count` entries.
    pub fn drop_front(&mut self, count: usize) {
        self.bytes.drain(..count * E::SIZE_BYTES);
    }

    /// Returns the encoded entries from index `from` on.
    pub fn bytes_from(&self, from: usize) -> &[u8] {
        self.bytes.get(from * E::SIZE_BYTES..).unwrap_or_default()
    }

    /// Returns all entries in order.
    pub fn iter(&self) -> impl Iterator<Item = E> + '_ {
        self.bytes.chunks_exact(E::SIZE_BYTES).map(E::decode)
    }

    /// Returns the memory held, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// The index of an active segment: a flushed prefix that may be evicted from memory, and the entries after it.
#[derive(Clone, Debug)]
pub struct IndexTail<E> {
    /// Entries no longer in memory; all of them are in the file.
    dropped: usize,
    /// Entries whose write is queued or done.
    flushed: usize,
    /// Entries known to be in the file.
    confirmed: usize,
    last: Option<E>,
    entries: IndexEntries<E>,
}

impl<E: 'static> Empty for IndexTail<E> {
    fn empty() -> &'static Self {
        const { &Self::EMPTY }
    }
}

impl<E> Default for IndexTail<E> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<E> IndexTail<E> {
    const EMPTY: Self = Self {
        dropped: 0,
        flushed: 0,
        confirmed: 0,
        last: None,
        entries: IndexEntries {
            bytes: Vec::new(),
            entry: PhantomData,
        },
    };
}

/// A saved index length and last entry, which `rewind` restores when an append is rolled back.
#[derive(Clone, Copy, Debug)]
pub struct IndexMark<E> {
    len: usize,
    last: Option<E>,
}

impl<E: IndexEntry> IndexTail<E> {
    /// Number of entries that stay in memory when older ones are evicted. 512 entries cover 2 MiB of log at the default
    /// index interval.
    const KEPT_IN_MEMORY: usize = 512;

    /// Creates an index whose first `len` entries are in the file and end with `last`.
    pub fn of_file(len: usize, last: Option<E>) -> Self {
        Self {
            dropped: len,
            flushed: len,
            confirmed: len,
            last,
            entries: IndexEntries::default(),
        }
    }

    /// Returns the number of entries, in memory or not.
    pub fn len(&self) -> usize {
        self.dropped + self.entries.len()
    }

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the last entry.
    pub fn last(&self) -> Option<E> {
        self.last
    }

    /// Appends an entry.
    pub fn push(&mut self, entry: E) {
        self.entries.push(entry);
        self.last = Some(entry);
    }

    /// Returns the current position, for `rewind`.
    pub fn mark(&self) -> IndexMark<E> {
        IndexMark {
            len: self.len(),
            last: self.last,
        }
    }

    /// Discards the entries appended since `mark`, and marks all unconfirmed entries as unflushed.
    pub fn rewind(&mut self, mark: &IndexMark<E>) {
        self.entries.truncate(mark.len.saturating_sub(self.dropped));
        self.last = mark.last;
        self.confirmed = self.confirmed.min(mark.len);
        self.flushed = self.confirmed;
    }

    /// Marks all unconfirmed entries as unflushed, because their queued writes may have been dropped.
    pub fn distrust(&mut self) {
        self.flushed = self.confirmed;
    }

    /// Returns the byte position and the bytes of the entries that are not confirmed to be in the file.
    pub fn unconfirmed(&self) -> (u64, &[u8]) {
        let position = (self.confirmed * E::SIZE_BYTES) as u64;
        (position, self.entries.bytes_from(self.confirmed - self.dropped))
    }

    /// Returns the byte position and the bytes of the entries not yet queued for writing, and marks them as queued.
    pub fn take_unflushed(&mut self) -> Option<(u64, Vec<u8>)> {
        let bytes = self.entries.bytes_from(self.flushed - self.dropped);
        if bytes.is_empty() {
            return None;
        }
        let taken = ((self.flushed * E::SIZE_BYTES) as u64, bytes.to_vec());
        self.flushed = self.len();
        Some(taken)
    }

    /// Returns whether some entries are neither written nor queued.
    pub fn has_unflushed(&self) -> bool {
        self.flushed < self.len()
    }

    /// Records that the first `len` entries have been written to the file. Older written entries may then be evicted
    /// from memory.
    pub fn confirm(&mut self, len: usize) {
        self.confirmed = self.confirmed.max(len.min(self.flushed));
        let droppable = self.confirmed.saturating_sub(self.dropped);
        // Dropping entries shifts the remaining ones, so do it rarely.
        if droppable > 4 * Self::KEPT_IN_MEMORY {
            let count = droppable - Self::KEPT_IN_MEMORY;
            self.entries.drop_front(count);
            self.dropped += count;
        }
    }

    /// Returns the number of entries queued for writing so far. Pass this number to `confirm` once a later write to the
    /// same log has completed.
    pub fn flushed_len(&self) -> usize {
        self.flushed
    }

    /// Returns the number of entries that are only in the file.
    pub fn dropped_len(&self) -> usize {
        self.dropped
    }

    /// Returns the entries in memory.
    pub fn in_memory(&self) -> &IndexEntries<E> {
        &self.entries
    }
}
