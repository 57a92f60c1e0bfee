//! `LogMove`: a partition that is being moved to another log directory.

use std::sync::{Arc, Mutex, PoisonError};

use ottla_io::Plane;
use ottla_log::log_dir::PartitionId;
use ottla_plane::partition::LogMove as Core;
use pyo3::exceptions::{PyIndexError, PyKeyError};
use pyo3::prelude::*;

use crate::data_plane::DataPlane;
use crate::errors::into_py;
use crate::locked::{everywhere, locked};

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct LogMove {
    plane: Arc<Plane>,
    id: PartitionId,
    core: Mutex<Core>,
}

#[pymethods]
impl LogMove {
    #[new]
    fn new(
        py: Python<'_>,
        plane: &DataPlane,
        topic: &str,
        partition: i32,
        log_dir: usize,
        future_name: &str,
    ) -> PyResult<Self> {
        let target = plane
            .log_dirs
            .get(log_dir)
            .ok_or_else(|| PyIndexError::new_err("no such log directory"))?;
        let found = locked(py, &plane.plane, |all| {
            all.core
                .find(topic, partition)
                .map(|(id, entry)| (id, Arc::clone(&entry.partition)))
        });
        let (id, found) = found.ok_or_else(|| PyKeyError::new_err(format!("no partition {topic}-{partition}")))?;
        let core = Mutex::new(Core::new(found, Arc::clone(target), future_name));
        Ok(Self {
            plane: Arc::clone(&plane.plane),
            id,
            core,
        })
    }

    fn copy(&self, py: Python<'_>, bytes_max: u64) -> PyResult<(u64, u64)> {
        let copied = py.detach(|| {
            let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
            core.copy(bytes_max).map(|bytes| (bytes, core.size_bytes()))
        });
        copied.map_err(|error| into_py(py, &error))
    }

    fn finish(&self, py: Python<'_>, now_ms: i64, wall_ms: i64) -> PyResult<()> {
        let finished = py.detach(|| self.core.lock().unwrap_or_else(PoisonError::into_inner).finish(wall_ms));
        everywhere(py, &self.plane, |all| {
            let now = all.at(now_ms, wall_ms);
            all.core.on_moved(self.id, now);
        });
        self.plane.wake();
        finished.map_err(|error| into_py(py, &error))
    }
}
