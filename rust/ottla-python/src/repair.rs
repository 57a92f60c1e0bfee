//! What the repair of replicas needs: `ReplicaReader` for one partition, and `SetAsideRecords` for one log directory.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_log::log_dir::LogDir;
use ottla_plane::partition::{Partition as CorePartition, ReplicaLog};
use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::data_plane::DataPlane;
use crate::errors::into_py;
use crate::partition::Partition;

type LogTuple = (i64, i64, i64, Vec<(i32, i64)>, Vec<(i64, i64)>);
type FileTuple = (String, i32, i64, i64, bool, i64, String, u64);

fn log_tuple(log: &ReplicaLog) -> LogTuple {
    let epochs = log.epochs.iter().map(|entry| (entry.epoch, entry.start_offset));
    let corrupt = log.corrupt.iter().map(|range| (range.start, range.end));
    (
        log.start_offset,
        log.high_watermark,
        log.end_offset,
        epochs.collect(),
        corrupt.collect(),
    )
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct ReplicaReader(Arc<CorePartition>);

#[pymethods]
impl ReplicaReader {
    #[new]
    fn new(partition: &Partition) -> Self {
        Self(Arc::clone(&partition.core))
    }

    fn describe(&self, py: Python<'_>) -> PyResult<LogTuple> {
        let log = self.0.replica_log().map_err(|error| into_py(py, &error))?;
        Ok(log_tuple(&log))
    }

    fn read<'py>(
        &self,
        py: Python<'py>,
        first_offset: i64,
        end_offset: i64,
        max_bytes: usize,
    ) -> PyResult<(LogTuple, i64, Bound<'py, PyBytes>)> {
        let copy = py.detach(|| self.0.read_copy(first_offset..end_offset, max_bytes));
        let copy = copy.map_err(|error| into_py(py, &error))?;
        Ok((log_tuple(&copy.log), copy.next_offset, PyBytes::new(py, &copy.batches)))
    }
}

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct SetAsideRecords(Arc<LogDir>);

#[pymethods]
impl SetAsideRecords {
    #[new]
    fn new(plane: &DataPlane, log_dir: usize) -> PyResult<Self> {
        let dir = plane.log_dirs.get(log_dir).map(Arc::clone);
        dir.map(Self)
            .ok_or_else(|| PyIndexError::new_err("no such log directory"))
    }

    fn changes(&self) -> u64 {
        self.0.set_aside_changes()
    }

    fn files(&self, py: Python<'_>) -> PyResult<Vec<FileTuple>> {
        let found = py.detach(|| self.0.list_set_aside());
        let found = found.map_err(|error| into_py(py, &error))?.into_iter();
        let rows = found.map(|(file, path, size_bytes)| {
            (
                file.topic_partition.topic.to_string(),
                file.topic_partition.partition,
                file.offsets.start,
                file.offsets.end,
                file.is_committed,
                file.wall_ms,
                path.to_string_lossy().into_owned(),
                size_bytes,
            )
        });
        Ok(rows.collect())
    }

    #[allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values
    fn remove(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let removed = py.detach(|| self.0.remove_set_aside(&path));
        removed.map_err(|error| into_py(py, &error))
    }
}
