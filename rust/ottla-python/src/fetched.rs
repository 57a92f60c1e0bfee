//! The records that `ottla.client`'s consumer returns. Each holds its batch and an index, and creates fields lazily.

use std::ops::Range;
use std::sync::Arc;

use ottla_client::fetched::{Fetched, FetchedBatch};
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::records::Record;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};

use crate::records::{header_key, header_key_bytes};

pub struct Batch {
    pub topic: Arc<Py<PyString>>,
    pub partition: i32,
    pub records: FetchedBatch,
}

impl AsRef<FetchedBatch> for Batch {
    fn as_ref(&self) -> &FetchedBatch {
        &self.records
    }
}

#[pyclass(frozen, generic, module = "ottla._native")]
pub struct ConsumerRecord {
    pub(crate) batch: Arc<Batch>,
    index: u32,
    /// The deserialized key and value.
    decoded: Option<(Py<PyAny>, Py<PyAny>)>,
}

impl ConsumerRecord {
    pub fn at(batch: &Arc<Batch>, index: usize) -> Self {
        Self {
            batch: Arc::clone(batch),
            index: index as u32,
            decoded: None,
        }
    }

    pub fn run(&self) -> (Arc<Batch>, Range<usize>) {
        let index = self.index as usize;
        (Arc::clone(&self.batch), index..index + 1)
    }

    pub(crate) fn record(&self) -> Record<'_> {
        self.batch.records.record(self.index as usize)
    }
}

#[pymethods]
impl ConsumerRecord {
    #[new]
    #[pyo3(signature = (*, topic, partition, offset, timestamp_ms, key, value, headers=Vec::new(), leader_epoch=-1, decoded=None))]
    #[allow(clippy::needless_pass_by_value, clippy::too_many_arguments)] // Python passes owned values; keyword-only there
    fn new(
        topic: Py<PyString>,
        partition: i32,
        offset: i64,
        timestamp_ms: i64,
        key: Option<PyBackedBytes>,
        value: Option<PyBackedBytes>,
        headers: Vec<(Bound<'_, PyString>, Option<PyBackedBytes>)>,
        leader_epoch: i32,
        decoded: Option<(Py<PyAny>, Py<PyAny>)>,
    ) -> PyResult<Self> {
        let names = headers.iter().map(|(name, _)| header_key_bytes(name));
        let names = names.collect::<PyResult<Vec<_>>>()?;
        let headers: Vec<(&[u8], Option<&[u8]>)> = names
            .iter()
            .zip(&headers)
            .map(|(name, (_, value))| (&**name, value.as_deref()))
            .collect();
        let record = NewRecord {
            timestamp_ms,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: &headers,
        };
        let options = BatchOptions {
            base_offset: offset,
            partition_leader_epoch: leader_epoch,
            ..BatchOptions::default()
        };
        let data = build_batch(options, [record]).map_err(|error| PyValueError::new_err(error.to_string()))?;
        let records = Fetched::new(data, i64::MIN, &[], usize::MAX).read_next();
        let records = records.ok_or_else(|| PyValueError::new_err("not a record"))?;
        Ok(Self {
            batch: Arc::new(Batch {
                topic: Arc::new(topic),
                partition,
                records,
            }),
            index: 0,
            decoded,
        })
    }

    fn decoded(&self, key: Py<PyAny>, value: Py<PyAny>) -> Self {
        Self {
            decoded: Some((key, value)),
            ..Self::at(&self.batch, self.index as usize)
        }
    }

    #[getter]
    fn topic(&self, py: Python<'_>) -> Py<PyString> {
        self.batch.topic.clone_ref(py)
    }

    #[getter]
    fn partition(&self) -> i32 {
        self.batch.partition
    }

    #[getter]
    fn offset(&self) -> i64 {
        self.batch.records.offset(&self.record())
    }

    #[getter]
    fn timestamp_ms(&self) -> i64 {
        self.batch.records.timestamp_ms(&self.record())
    }

    #[getter]
    fn key<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        match &self.decoded {
            Some((key, _)) => Some(key.bind(py).clone()),
            None => self.raw_key(py).map(Bound::into_any),
        }
    }

    #[getter]
    fn value<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        match &self.decoded {
            Some((_, value)) => Some(value.bind(py).clone()),
            None => self.raw_value(py).map(Bound::into_any),
        }
    }

    #[getter]
    fn raw_key<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.record().key.map(|key| PyBytes::new(py, key))
    }

    #[getter]
    fn raw_value<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.record().value.map(|value| PyBytes::new(py, value))
    }

    #[getter]
    pub(crate) fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let headers = self.record().headers;
        let headers = headers
            .iter()
            .map(|(name, value)| Ok((header_key(py, name)?, value.map(|value| PyBytes::new(py, value)))));
        PyTuple::new(py, headers.collect::<PyResult<Vec<_>>>()?)
    }

    #[getter]
    fn leader_epoch(&self) -> i32 {
        self.batch.records.partition_leader_epoch
    }

    fn __eq__(&self, py: Python<'_>, other: &Self) -> PyResult<bool> {
        let (one, two) = (self.record(), other.record());
        Ok(self.offset() == other.offset()
            && self.partition() == other.partition()
            && (one.key, one.value, self.timestamp_ms()) == (two.key, two.value, other.timestamp_ms())
            && one.headers.iter().eq(two.headers.iter())
            && self.batch.topic.bind(py).to_str()? == other.batch.topic.bind(py).to_str()?)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        (self.topic(py), self.partition(), self.offset())
            .into_pyobject(py)?
            .hash()
    }

    fn __getnewargs_ex__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyDict>)> {
        let fields = PyDict::new(py);
        fields.set_item("topic", self.topic(py))?;
        fields.set_item("partition", self.partition())?;
        fields.set_item("offset", self.offset())?;
        fields.set_item("timestamp_ms", self.timestamp_ms())?;
        fields.set_item("key", self.raw_key(py))?;
        fields.set_item("value", self.raw_value(py))?;
        fields.set_item("headers", self.headers(py)?)?;
        fields.set_item("leader_epoch", self.leader_epoch())?;
        if let Some((key, value)) = &self.decoded {
            fields.set_item("decoded", (key, value))?;
        }
        Ok((PyTuple::empty(py), fields))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let (_, fields) = self.__getnewargs_ex__(py)?;
        let fields = fields
            .iter()
            .map(|(name, value)| Ok(format!("{name}={}", value.repr()?)));
        Ok(format!(
            "ConsumerRecord({})",
            fields.collect::<PyResult<Vec<_>>>()?.join(", ")
        ))
    }
}
