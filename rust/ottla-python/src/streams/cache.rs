//! The record cache of an aggregation, and the loop that updates it.
//!
//! Each record reads and replaces one entry. As Python objects, an entry is spread over eight allocations, and waiting
//! for that memory took most of an aggregation's time.

use std::hash::{BuildHasher, RandomState};
use std::io::Write;

use hashbrown::HashTable;
use pyo3::exceptions::PyKeyError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyIterator, PyList, PyString, PyTuple};
use smallvec::SmallVec;

use super::serdes::{Serializer, bytes_or_none, call};
use crate::record_fields::blob;

/// A stored value begins with its timestamp.
const TIME_BYTES: usize = 8;

/// A serialized key, and the start of its window if the store has windows.
#[derive(Clone, Copy, PartialEq, Hash)]
struct Key<'a>(&'a [u8], Option<i64>);

impl<'a> Key<'a> {
    fn of(object: Borrowed<'a, '_, PyAny>) -> PyResult<Self> {
        if object.is_instance_of::<PyBytes>() {
            return Ok(Self(object.extract()?, None));
        }
        let (key, start) = object.extract()?;
        Ok(Self(key, Some(start)))
    }

    fn to_object(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let key = PyBytes::new(py, self.0).into_any();
        self.1
            .map_or(Ok(key.clone()), |start| Ok((key, start).into_pyobject(py)?.into_any()))
    }
}

struct Entry {
    /// The key, then the value.
    bytes: SmallVec<[u8; 36]>,
    key_length: usize,
    hash: u64,
    start: Option<i64>,
    is_null: bool,
    timestamp: i64,
    size: i64,
    /// Increases with each update of the cache.
    order: u64,
    /// The headers and the source, unless they are the empty ones.
    context: Option<(Py<PyAny>, Py<PyAny>)>,
}

impl Entry {
    #[inline]
    fn key(&self) -> Key<'_> {
        Key(&self.bytes[..self.key_length], self.start)
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        (!self.is_null).then(|| &self.bytes[self.key_length..])
    }
}

#[pyclass(mapping, module = "ottla._native")]
pub struct CacheEntries {
    entries: Vec<Entry>,
    /// The position of each key in `entries`.
    index: HashTable<u32>,
    hasher: RandomState,
    updates: u64,
    no_source: Py<PyAny>,
}

impl CacheEntries {
    #[inline]
    fn find(&self, hash: u64, key: Key<'_>) -> Option<&Entry> {
        let &at = self.index.find(hash, |&at| self.entries[at as usize].key() == key)?;
        Some(&self.entries[at as usize])
    }

    /// Sets a key's value, and returns its entry. A new entry has size 0.
    #[inline]
    fn set(&mut self, hash: u64, key: Key<'_>, value: Option<&[u8]>, timestamp: i64) -> &mut Entry {
        let entries = &mut self.entries;
        let found = self.index.entry(
            hash,
            |&at| entries[at as usize].key() == key,
            |&at| entries[at as usize].hash,
        );
        let at = *found.or_insert(entries.len() as u32).get() as usize;
        let new = || Entry {
            bytes: SmallVec::from_slice(key.0),
            key_length: key.0.len(),
            hash,
            start: key.1,
            is_null: true,
            timestamp,
            size: 0,
            order: 0,
            context: None,
        };
        if at == entries.len() {
            entries.push(new());
        }
        let entry = &mut entries[at];
        let content = value.unwrap_or_default();
        entry.bytes.truncate(key.0.len());
        if entry.bytes.capacity() > 2 * (key.0.len() + content.len()) {
            entry.bytes.shrink_to_fit();
        }
        entry.bytes.reserve_exact(content.len());
        entry.bytes.extend_from_slice(content);
        self.updates += 1;
        (entry.is_null, entry.timestamp, entry.order, entry.context) = (value.is_none(), timestamp, self.updates, None);
        entry
    }

    fn to_tuple<'py>(&self, py: Python<'py>, entry: &Entry) -> PyResult<Bound<'py, PyTuple>> {
        let (value, no_headers) = (bytes_or_none(py, entry.value()), PyTuple::empty(py));
        let context = entry.context.as_ref();
        let (headers, source) = context.map_or((no_headers.as_any(), &self.no_source), |(headers, source)| {
            (headers.bind(py), source)
        });
        (value, entry.timestamp, headers, source, entry.size).into_pyobject(py)
    }

    fn in_order(&self) -> impl Iterator<Item = &Entry> {
        let mut entries: Vec<_> = self.entries.iter().map(|entry| (entry.order, entry)).collect();
        entries.sort_unstable_by_key(|(order, _)| *order);
        entries.into_iter().map(|(_, entry)| entry)
    }
}

#[pymethods]
impl CacheEntries {
    #[new]
    fn new(no_source: Py<PyAny>) -> Self {
        Self {
            entries: Vec::new(),
            index: HashTable::new(),
            hasher: RandomState::new(),
            updates: 0,
            no_source,
        }
    }

    fn __len__(&self) -> usize {
        self.entries.len()
    }

    fn get<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyTuple>>> {
        let (py, key) = (key.py(), Key::of(key.as_borrowed()).ok()); // a query may name a window beyond 64 bits
        let entry = key.and_then(|key| self.find(self.hasher.hash_one(key), key));
        entry.map(|entry| self.to_tuple(py, entry)).transpose()
    }

    fn __getitem__<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyTuple>> {
        self.get(key)?.ok_or_else(|| PyKeyError::new_err(key.to_string()))
    }

    fn __setitem__<'py>(
        &mut self,
        key: &Bound<'py, PyAny>,
        entry: (Option<Bound<'py, PyBytes>>, i64, Py<PyAny>, Py<PyAny>, i64),
    ) -> PyResult<()> {
        let (py, key, (value, timestamp, headers, source, size)) = (key.py(), Key::of(key.as_borrowed())?, entry);
        let is_empty = headers.is(PyTuple::empty(py)) && source.is(&self.no_source);
        let value = value.as_ref().map(PyBytesMethods::as_bytes);
        let entry = self.set(self.hasher.hash_one(key), key, value, timestamp);
        (entry.size, entry.context) = (size, (!is_empty).then_some((headers, source)));
        Ok(())
    }

    fn pop<'py>(&mut self, key: &Bound<'py, PyAny>, default: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (py, key) = (key.py(), Key::of(key.as_borrowed())?);
        let is_match = |&at: &u32| self.entries[at as usize].key() == key;
        let Ok(found) = self.index.find_entry(self.hasher.hash_one(key), is_match) else {
            return Ok(default);
        };
        let (at, last) = (found.remove().0, self.entries.len() as u32 - 1);
        if let Some(moved) = self
            .index
            .find_mut(self.entries[last as usize].hash, |&each| each == last)
        {
            *moved = at;
        }
        let entry = self.entries.swap_remove(at as usize);
        Ok(self.to_tuple(py, &entry)?.into_any())
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        let keys: PyResult<Vec<_>> = self.in_order().map(|entry| entry.key().to_object(py)).collect();
        PyList::new(py, keys?)?.try_iter()
    }

    fn values<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyTuple>>> {
        self.in_order().map(|entry| self.to_tuple(py, entry)).collect()
    }

    fn items<'py>(&self, py: Python<'py>) -> PyResult<Vec<(Bound<'py, PyAny>, Bound<'py, PyTuple>)>> {
        let item = |entry: &Entry| Ok((entry.key().to_object(py)?, self.to_tuple(py, entry)?));
        self.in_order().map(item).collect()
    }

    fn clear(&mut self) {
        self.index = HashTable::with_capacity(self.entries.len()); // the next interval is probably similar
        self.entries = Vec::new();
    }
}

/// The fields of `Aggregation` in `stores/aggregating.py`, which documents them.
#[derive(FromPyObject)]
pub struct Aggregation<'py> {
    #[pyo3(item(0))]
    entries: Bound<'py, CacheEntries>,
    #[pyo3(item(1))]
    write_key: Bound<'py, PyAny>,
    #[pyo3(item(2))]
    read: Bound<'py, PyAny>,
    #[pyo3(item(3))]
    write: Bound<'py, PyAny>,
    #[pyo3(item(4))]
    is_long: bool,
    #[pyo3(item(5))]
    is_json: bool,
    #[pyo3(item(6))]
    initializer: Bound<'py, PyAny>,
    #[pyo3(item(7))]
    aggregator: Bound<'py, PyAny>,
    #[pyo3(item(8))]
    get: Bound<'py, PyAny>,
    #[pyo3(item(9))]
    reject: Bound<'py, PyAny>,
    #[pyo3(item(10))]
    put: Bound<'py, PyAny>,
    #[pyo3(item(11))]
    on_resized: Bound<'py, PyAny>,
    #[pyo3(item(12))]
    entry_bytes: Option<i64>,
    #[pyo3(item(13))]
    windows: Option<(Bound<'py, PyAny>, u64, u64)>,
}

impl<'py> Aggregation<'py> {
    /// Deserializes an aggregate. Most are integers, which need no call.
    #[inline]
    fn read(&self, data: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        let number = match data {
            _ if self.is_long => data.try_into().ok().map(i64::from_be_bytes),
            [b'1'..=b'9', ..] if self.is_json => str::from_utf8(data).ok().and_then(|text| text.parse().ok()),
            _ => None,
        };
        match number {
            Some(number) => Ok(PyInt::new(self.read.py(), number).into_any()),
            None => call(&self.read, [&bytes_or_none(self.read.py(), Some(data))]),
        }
    }

    /// Returns the start of a record's window and advances the stream time, or returns `None` for a late record.
    #[inline]
    fn open_window((node, size_ms, open_ms): &(Bound<'py, PyAny>, u64, u64), timestamp: i64) -> PyResult<Option<i64>> {
        let name = intern!(node.py(), "stream_time");
        let start = timestamp as u64 - timestamp as u64 % size_ms;
        let stream_time: i64 = node.getattr(name)?.extract()?;
        if timestamp > stream_time {
            node.setattr(name, timestamp)?;
        }
        Ok((timestamp > stream_time || start + open_ms > stream_time as u64).then_some(start as i64))
    }

    /// Copies the stored value of a key to `stored`, which stays empty if there is none.
    #[inline]
    fn load(&self, hash: u64, key: Key<'_>, stored: &mut Vec<u8>) -> PyResult<()> {
        stored.clear();
        if let Some(entry) = self.entries.try_borrow()?.find(hash, key) {
            stored.extend_from_slice(entry.value().unwrap_or_default());
            return Ok(());
        }
        let data = &bytes_or_none(self.get.py(), Some(key.0));
        let found = match key.1 {
            Some(start) => call(&self.get, [data, PyInt::new(data.py(), start).as_any()])?,
            None => call(&self.get, [data])?,
        };
        stored.extend_from_slice(blob(&found, "value")?.as_ref().map_or(&[], PyBytesMethods::as_bytes));
        Ok(())
    }
}

#[pyfunction]
#[allow(clippy::needless_pass_by_value)] // Python passes owned values
pub fn aggregate<'py>(how: Aggregation<'py>, records: &Bound<'py, PyAny>) -> PyResult<()> {
    let (py, mut stored, mut scratch) = (records.py(), Vec::new(), Vec::new());
    let (write_key, write) = (Serializer::new(&how.write_key)?, Serializer::new(&how.write)?);
    let (hasher, no_headers) = (how.entries.try_borrow()?.hasher.clone(), PyTuple::empty(py));
    for record in records.try_iter()? {
        let record = record?.cast_into::<PyTuple>()?;
        let field = |index| record.get_borrowed_item(index);
        let (key, value, timestamp, headers) = (field(0)?, field(1)?, field(2)?.extract::<i64>()?, field(3)?);
        let (mut is_usual, mut start) = (!key.is_none() && !value.is_none() && timestamp >= 0, None);
        if is_usual && let Some(windows) = &how.windows {
            start = Aggregation::open_window(windows, timestamp)?;
            is_usual = start.is_some();
        }
        if !is_usual {
            how.reject.call1(&record)?;
            continue;
        }
        let (data, text) = (&mut None, key.cast_exact::<PyString>());
        let bytes = match (&write_key, text.as_deref().map(PyStringMethods::to_str)) {
            (Serializer::Text(_), Ok(Ok(text))) => text.as_bytes(),
            _ => data
                .insert(write_key.write(&key, &mut scratch)?.cast_into::<PyBytes>()?)
                .as_bytes(),
        };
        let cache_key = Key(bytes, start);
        let hash = hasher.hash_one(cache_key);
        how.load(hash, cache_key, &mut stored)?;
        let (old, time) = match stored.split_first_chunk::<TIME_BYTES>() {
            Some((time, old)) => (how.read(old)?, timestamp.max(i64::from_be_bytes(*time))),
            None => (how.initializer.call0()?, timestamp),
        };
        let new = call(&how.aggregator, [&key, &value, &old])?;
        stored.clear();
        stored.extend_from_slice(&time.to_be_bytes());
        if (how.is_long || how.is_json)
            && new.is_exact_instance_of::<PyInt>()
            && let Ok(number) = new.extract::<i64>()
        {
            if how.is_long {
                stored.extend_from_slice(&number.to_be_bytes());
            } else {
                write!(stored, "{number}")?;
            }
        } else if !new.is_none() {
            let content = write.write(&new, &mut scratch)?;
            let content = blob(&content, "value")?.map_or_else(|| content.cast::<PyBytes>().cloned(), Ok)?;
            stored.extend_from_slice(content.as_bytes());
        }
        let stored = (!new.is_none()).then_some(stored.as_slice());
        let Some(entry_bytes) = how.entry_bytes.filter(|_| headers.is(&no_headers)) else {
            let (length, stored) = (cache_key.0.len(), bytes_or_none(py, stored));
            how.put
                .call1((cache_key.to_object(py)?, length, stored, timestamp, headers))?;
            continue;
        };
        let size = entry_bytes + (cache_key.0.len() + stored.map_or(0, <[u8]>::len)) as i64;
        let before = {
            let mut entries = how.entries.try_borrow_mut()?;
            std::mem::replace(&mut entries.set(hash, cache_key, stored, timestamp).size, size)
        };
        if size != before {
            let added = if before == 0 {
                cache_key.to_object(py)?
            } else {
                py.None().into_bound(py)
            };
            call(&how.on_resized, [&added, PyInt::new(py, size - before).as_any()])?;
        }
    }
    Ok(())
}
