//! `RecordSlice`: holds fetched records without creating a Python object for each record. It exports them as columns
//! through the Arrow C data interface.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow_buffer::{ArrowNativeType, Buffer, NullBufferBuilder};
use arrow_data::ArrayData;
use arrow_data::ffi::FFI_ArrowArray;
use arrow_schema::ffi::FFI_ArrowSchema;
use arrow_schema::{ArrowError, DataType, Field, TimeUnit};
use ottla_record::records::Record;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyCapsule, PyString};

use crate::fetched::{Batch, ConsumerRecord};

#[pyclass(frozen, module = "ottla._native")]
pub struct RecordSlice {
    /// Each batch, with the non-empty range of its record indexes that belongs to this slice.
    pub runs: Vec<(Arc<Batch>, Range<usize>)>,
}

impl RecordSlice {
    fn rows(&self) -> impl Iterator<Item = (&Batch, Record<'_>)> {
        let runs = self.runs.iter();
        runs.flat_map(|(batch, range)| range.clone().map(move |index| (&**batch, batch.records.record(index))))
    }

    fn columns(&self) -> Result<ArrayData, ArrowError> {
        let count = self.__len__();
        let (mut keys, mut values) = (Binary::new(count), Binary::new(count));
        // The values are usually most of the records' bytes. A buffer that grows would be copied to new pages.
        let sizes = self
            .runs
            .iter()
            .map(|(batch, range)| batch.records.size_bytes(range.clone()));
        values.data.reserve(sizes.sum());
        let (mut header_keys, mut header_values) = (Binary::new(0), Binary::new(0));
        let (mut offsets, mut timestamps) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut partitions, mut header_ends) = (Vec::with_capacity(count), Vec::with_capacity(count + 1));
        header_ends.push(0_i32);
        self.rows().for_each(|(batch, record)| {
            keys.push(record.key);
            values.push(record.value);
            offsets.push(batch.records.offset(&record));
            timestamps.push(batch.records.timestamp_ms(&record));
            partitions.push(batch.partition);
            if !record.headers.is_empty() {
                for (key, value) in record.headers.iter() {
                    header_keys.push(Some(String::from_utf8_lossy(key).as_bytes()));
                    header_values.push(value);
                }
            }
            header_ends.push(header_keys.len() as i32);
        });
        let header = structure(vec![
            ("key", header_keys.finish(DataType::Utf8)?),
            ("value", header_values.finish(DataType::Binary)?),
        ])?;
        let headers = ArrayData::builder(DataType::new_list(header.data_type().clone(), true))
            .len(count)
            .add_buffer(Buffer::from_vec(header_ends))
            .add_child_data(header);
        let timestamp = DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
        structure(vec![
            ("key", keys.finish(DataType::Binary)?),
            ("value", values.finish(DataType::Binary)?),
            ("offset", numbers(DataType::Int64, offsets)?),
            ("timestamp", numbers(timestamp, timestamps)?),
            ("partition", numbers(DataType::Int32, partitions)?),
            ("headers", headers.build()?),
        ])
    }
}

#[pymethods]
impl RecordSlice {
    #[new]
    fn new(parts: Vec<Bound<'_, PyAny>>) -> PyResult<Self> {
        let mut runs = Vec::new();
        for part in parts {
            if let Ok(slice) = part.cast::<Self>() {
                runs.extend_from_slice(&slice.get().runs);
            } else {
                runs.push(part.cast::<ConsumerRecord>()?.get().run());
            }
        }
        Ok(Self { runs })
    }

    fn __len__(&self) -> usize {
        self.runs.iter().map(|(_, range)| range.len()).sum()
    }

    #[getter]
    fn topic(&self, py: Python<'_>) -> Py<PyString> {
        let first = self.runs.first();
        first.map_or_else(
            || PyString::new(py, "").unbind(),
            |(batch, _)| batch.topic.clone_ref(py),
        )
    }

    pub fn records(&self) -> Vec<ConsumerRecord> {
        let mut records = Vec::with_capacity(self.__len__());
        for (batch, range) in &self.runs {
            records.extend(range.clone().map(|index| ConsumerRecord::at(batch, index)));
        }
        records
    }

    #[pyo3(signature = (*, offset=None, timestamp_ms=None))]
    fn split(&self, offset: Option<i64>, timestamp_ms: Option<i64>) -> (Self, Self) {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for (batch, range) in &self.runs {
            let has_reached = |index: &usize| {
                let record = batch.records.record(*index);
                !after.is_empty()
                    || offset.is_some_and(|offset| batch.records.offset(&record) >= offset)
                    || timestamp_ms.is_some_and(|at_ms| batch.records.timestamp_ms(&record) >= at_ms)
            };
            // Offsets increase, so only a time needs each record to be parsed.
            let cut = if timestamp_ms.is_none() && !has_reached(&(range.end - 1)) {
                range.end
            } else {
                range.clone().find(has_reached).unwrap_or(range.end)
            };
            before.extend((cut > range.start).then(|| (Arc::clone(batch), range.start..cut)));
            after.extend((cut < range.end).then(|| (Arc::clone(batch), cut..range.end)));
        }
        (Self { runs: before }, Self { runs: after })
    }

    fn by_partition(&self) -> Vec<(i32, Self)> {
        let groups = self.runs.chunk_by(|one, two| one.0.partition == two.0.partition);
        groups
            .map(|runs| (runs[0].0.partition, Self { runs: runs.to_vec() }))
            .collect()
    }

    fn has_header(&self, name: &str) -> bool {
        self.rows().any(|(_, record)| {
            !record.headers.is_empty() && record.headers.iter().any(|(key, _)| key == name.as_bytes())
        })
    }

    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_array__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<(Bound<'py, PyCapsule>, Bound<'py, PyCapsule>)> {
        let _ = requested_schema; // the Arrow interface allows the exporter to ignore the requested schema
        let invalid = |error: ArrowError| PyValueError::new_err(error.to_string());
        let columns = self.columns().map_err(invalid)?;
        let metadata = HashMap::from([("topic".to_owned(), self.topic(py).bind(py).to_str()?.to_owned())]);
        let field = Field::new("", columns.data_type().clone(), false).with_metadata(metadata);
        let schema = FFI_ArrowSchema::try_from(&field).map_err(invalid)?;
        Ok((
            PyCapsule::new_with_value(py, schema, c"arrow_schema")?,
            PyCapsule::new_with_value(py, FFI_ArrowArray::new(&columns), c"arrow_array")?,
        ))
    }
}

/// A column of byte strings that may be null.
struct Binary {
    ends: Vec<i32>,
    data: Vec<u8>,
    nulls: NullBufferBuilder,
}

impl Binary {
    fn new(count: usize) -> Self {
        let mut ends = Vec::with_capacity(count + 1);
        ends.push(0);
        Self {
            ends,
            data: Vec::new(),
            nulls: NullBufferBuilder::new(count),
        }
    }

    fn len(&self) -> usize {
        self.ends.len() - 1
    }

    #[allow(clippy::inline_always)] // a function call would cost as much as copying a short record
    #[inline(always)]
    fn push(&mut self, bytes: Option<&[u8]>) {
        if let Some(bytes) = bytes {
            self.data.extend_from_slice(bytes);
        }
        self.nulls.append(bytes.is_some());
        self.ends.push(self.data.len() as i32);
    }

    fn finish(mut self, data_type: DataType) -> Result<ArrayData, ArrowError> {
        if i32::try_from(self.data.len()).is_err() {
            let text = "a column holds at most 2 GiB: lower max_records";
            return Err(ArrowError::InvalidArgumentError(text.to_owned()));
        }
        ArrayData::builder(data_type)
            .len(self.len())
            .nulls(self.nulls.finish())
            .add_buffer(Buffer::from_vec(self.ends))
            .add_buffer(Buffer::from_vec(self.data))
            .build()
    }
}

fn numbers<T: ArrowNativeType>(data_type: DataType, values: Vec<T>) -> Result<ArrayData, ArrowError> {
    let builder = ArrayData::builder(data_type).len(values.len());
    builder.add_buffer(Buffer::from_vec(values)).build()
}

fn structure(columns: Vec<(&str, ArrayData)>) -> Result<ArrayData, ArrowError> {
    let fields = columns
        .iter()
        .map(|(name, column)| Field::new(*name, column.data_type().clone(), true));
    let builder = ArrayData::builder(DataType::Struct(fields.collect())).len(columns[0].1.len());
    builder
        .child_data(columns.into_iter().map(|(_, column)| column).collect())
        .build()
}
