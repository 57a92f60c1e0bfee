//! The rows that an on-disk store of Streams keeps in memory, and which of them it has yet to write.
//!
//! Rows are packed into one buffer. A dictionary of Python objects takes several times the memory for small rows.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use hashbrown::HashTable;

/// A row has its flags, the lengths of its key and value (4 bytes each), its key, and its value.
const HEADER_BYTES: usize = 9;
const DIRTY: u8 = 1;
const NULL: u8 = 2;
/// The row was replaced by one of another length.
const REPLACED: u8 = 4;

/// A map from keys to values, in which a null value stands for an absent or deleted row.
#[derive(Default)]
pub struct RowBuffer {
    data: Vec<u8>,
    /// The position of each key's row in `data`.
    index: HashTable<usize>,
    hasher: RandomState,
    /// The positions of the rows to write. Some may have been replaced since.
    dirty: Vec<usize>,
    /// Whether `dirty` is in descending order of keys.
    is_sorted: bool,
    replaced_bytes: usize,
}

/// Returns where the key and the value of the row at a position are.
#[inline]
fn fields(data: &[u8], at: usize) -> (Range<usize>, Range<usize>) {
    let length = |at: usize| u32::from_le_bytes(data[at..at + 4].try_into().expect("four bytes")) as usize;
    let key_end = at + HEADER_BYTES + length(at + 1);
    (at + HEADER_BYTES..key_end, key_end..key_end + length(at + 5))
}

#[inline]
fn key_at(data: &[u8], at: usize) -> &[u8] {
    &data[fields(data, at).0]
}

impl RowBuffer {
    /// Returns the number of keys, including those with a null value.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns the memory in use, without capacity that has never been written to.
    pub fn size_bytes(&self) -> usize {
        self.data.len() + self.index.allocation_size() + size_of_val(self.dirty.as_slice())
    }

    fn value_at(&self, at: usize) -> Option<&[u8]> {
        (self.data[at] & NULL == 0).then(|| &self.data[fields(&self.data, at).1])
    }

    /// Returns the key and the value of a row, if the buffer has it.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
        let is_match = |&at: &usize| key_at(&self.data, at) == key;
        let &at = self.index.find(self.hasher.hash_one(key), is_match)?;
        Some((key_at(&self.data, at), self.value_at(at)))
    }

    /// Sets a row. With `is_dirty`, `pop_dirty` will return it.
    ///
    /// # Panics
    /// If the key or the value has 4 GiB or more.
    pub fn put(&mut self, key: &[u8], value: Option<&[u8]>, is_dirty: bool) {
        let (data, hasher, content) = (&mut self.data, &self.hasher, value.unwrap_or_default());
        let (hash, end) = (hasher.hash_one(key), data.len());
        let mut flags = if is_dirty { DIRTY } else { 0 } | if value.is_none() { NULL } else { 0 };
        if let Some(at) = self.index.find_mut(hash, |&at| key_at(data, at) == key) {
            let (old, was_dirty) = (fields(data, *at).1, data[*at] & DIRTY);
            flags |= was_dirty;
            if old.len() == content.len() {
                data[old].copy_from_slice(content);
                data[*at] = flags;
                if is_dirty && was_dirty == 0 {
                    self.dirty.push(*at);
                    self.is_sorted = false;
                }
                return;
            }
            self.replaced_bytes += old.end - *at;
            (data[*at], *at) = (REPLACED, end);
        } else {
            self.index
                .insert_unique(hash, end, |&at| hasher.hash_one(key_at(data, at)));
        }
        data.push(flags);
        for field in [key, content] {
            data.extend_from_slice(&u32::try_from(field.len()).expect("below 4 GiB").to_le_bytes());
        }
        data.extend_from_slice(key);
        data.extend_from_slice(content);
        if flags & DIRTY != 0 {
            self.dirty.push(end);
            self.is_sorted = false;
        }
        if self.replaced_bytes > data.len() / 3 {
            self.compact();
        }
    }

    /// Reclaims the space of replaced rows.
    fn compact(&mut self) {
        let (mut from, mut to) = (0, 0);
        self.index.clear();
        self.dirty.clear();
        while from < self.data.len() {
            let (flags, end) = (self.data[from], fields(&self.data, from).1.end);
            if flags & REPLACED == 0 {
                self.data.copy_within(from..end, to);
                let hash = |&at: &usize| self.hasher.hash_one(key_at(&self.data, at));
                self.index.insert_unique(hash(&to), to, hash);
                self.dirty.extend((flags & DIRTY != 0).then_some(to));
                to += end - from;
            }
            from = end;
        }
        self.data.truncate(to);
        self.data.shrink_to_fit();
        (self.replaced_bytes, self.is_sorted) = (0, false);
    }

    /// Returns the dirty row with the lowest key, and marks it as clean.
    pub fn pop_dirty(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        if !self.is_sorted {
            self.sort_dirty();
        }
        let Some(at) = self.dirty.pop() else {
            self.dirty.shrink_to_fit();
            return None;
        };
        self.data[at] &= !DIRTY;
        Some((key_at(&self.data, at), self.value_at(at)))
    }

    /// Most comparisons need only the eight bytes after the keys' common prefix, and so do not visit the rows.
    fn sort_dirty(&mut self) {
        let key = |at: usize| key_at(&self.data, at);
        self.dirty.retain(|&at| self.data[at] & REPLACED == 0);
        let first = self.dirty.first().map(|&at| key(at)).unwrap_or_default();
        let common = self.dirty.iter().fold(first.len(), |common, &at| {
            let pairs = first[..common].iter().zip(key(at));
            pairs.take_while(|(one, two)| one == two).count()
        });
        let rank = |&at: &usize| {
            let (rest, mut bytes) = (&key(at)[common..], [0; 8]);
            bytes[..rest.len().min(8)].copy_from_slice(&rest[..rest.len().min(8)]);
            (u64::from_be_bytes(bytes), at)
        };
        let mut ranked: Vec<_> = self.dirty.iter().map(rank).collect();
        ranked.sort_unstable_by(|one, two| two.0.cmp(&one.0).then_with(|| key(two.1).cmp(key(one.1))));
        self.dirty.clear();
        self.dirty.extend(ranked.into_iter().map(|(_, at)| at));
        self.is_sorted = true;
    }
}
