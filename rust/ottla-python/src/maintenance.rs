//! `LogMaintenance`: runs retention and compaction for one log directory, and `LogScrubber` verifies it. Worker
//! threads call them.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use ottla_io::Plane;
use ottla_log::log_dir::LogDir;
use ottla_log::manifest;
use ottla_log::real_fs::RealFs;
use ottla_plane::data_plane::{DataPlane as Core, Now};
use ottla_plane::log_cleaner::{CleanProgress, CleanStats, LogCleaner};
use ottla_plane::partition::Partition;
use ottla_plane::scrub::Scrubber;
use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::data_plane::DataPlane;
use crate::errors::into_py;
use crate::locked::locked;

/// Topic, partition and a value.
type Named<T> = (String, i32, T);
/// Selects the partitions for which a kind of maintenance is due.
type Due = fn(&mut Core, Now) -> Vec<Arc<Partition>>;

#[pyclass(frozen, module = "ottla._native")]
pub struct LogMaintenance {
    plane: Arc<Plane>,
    dir: Arc<LogDir>,
    cleaner: Mutex<LogCleaner>,
}

impl LogMaintenance {
    /// Returns this directory's partitions among those that `due` selects.
    fn partitions(&self, py: Python<'_>, wall_ms: i64, due: Due) -> Vec<Arc<Partition>> {
        let mut due = locked(py, &self.plane, |all| {
            let now = Now { wall_ms, ..all.now() };
            due(&mut all.core, now)
        });
        due.retain(|partition| Arc::ptr_eq(partition.log_dir(), &self.dir));
        due
    }

    /// Runs `work` without the GIL, because a cleaner step can be slow.
    fn with_cleaner<T: Send>(&self, py: Python<'_>, work: impl FnOnce(&mut LogCleaner) -> T + Send) -> T {
        py.detach(|| work(&mut self.cleaner.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

#[pymethods]
impl LogMaintenance {
    #[new]
    #[pyo3(signature = (plane, log_dir, *, dedupe_buffer_bytes=134_217_728))]
    fn new(py: Python<'_>, plane: &DataPlane, log_dir: usize, dedupe_buffer_bytes: usize) -> PyResult<Self> {
        let dir = plane.log_dirs.get(log_dir);
        let dir = Arc::clone(dir.ok_or_else(|| PyIndexError::new_err("no such log directory"))?);
        let cleaner = py.detach(|| LogCleaner::open(&dir, dedupe_buffer_bytes));
        Ok(Self {
            plane: Arc::clone(&plane.plane),
            dir,
            cleaner: Mutex::new(cleaner),
        })
    }

    fn delete_old_segments(&self, py: Python<'_>, wall_ms: i64) -> (Vec<Named<usize>>, Vec<Named<String>>) {
        let partitions = self.partitions(py, wall_ms, Core::due_for_retention);
        py.detach(|| {
            let (mut deleted, mut failed) = (Vec::new(), Vec::new());
            for partition in partitions {
                let named = partition.topic_partition();
                let (topic, index) = (named.topic.to_string(), named.partition);
                match partition.delete_old_segments(wall_ms) {
                    Ok(0) => {}
                    Err(error) if partition.was_interrupted(&error) => {}
                    Ok(count) => deleted.push((topic, index, count)),
                    Err(error) => failed.push((topic, index, error.to_string())),
                }
            }
            (deleted, failed)
        })
    }

    fn pick(&self, py: Python<'_>, wall_ms: i64) -> PyResult<Option<(String, i32)>> {
        let partitions = self.partitions(py, wall_ms, Core::due_for_cleaning);
        let picked = self.with_cleaner(py, |cleaner| cleaner.pick(&partitions, wall_ms));
        let picked = picked.map_err(|error| into_py(py, &error))?;
        Ok(picked.map(|named| (named.topic.to_string(), named.partition)))
    }

    fn last_failed(&self, py: Python<'_>) -> Option<(String, i32)> {
        let failed = self.with_cleaner(py, |cleaner| cleaner.last_failed().cloned());
        failed.map(|named| (named.topic.to_string(), named.partition))
    }

    fn clean<'py>(&self, py: Python<'py>, budget_bytes: u64) -> PyResult<(u64, Option<Bound<'py, PyDict>>)> {
        let progress = self.with_cleaner(py, |cleaner| cleaner.step(budget_bytes));
        Ok(match progress.map_err(|error| into_py(py, &error))? {
            CleanProgress::Working { moved_bytes } => (moved_bytes, None),
            CleanProgress::Finished { stats, moved_bytes, .. } => (moved_bytes, Some(describe(py, &stats)?)),
            CleanProgress::Idle | CleanProgress::Abandoned { .. } => (0, Some(PyDict::new(py))),
        })
    }

    fn abandon(&self, py: Python<'_>) -> PyResult<()> {
        self.with_cleaner(py, LogCleaner::abandon)
            .map_err(|error| into_py(py, &error))
    }

    fn uncleanable(&self, py: Python<'_>) -> Vec<Named<String>> {
        self.with_cleaner(py, |cleaner| {
            let logs = cleaner.uncleanable();
            logs.map(|(named, reason)| (named.topic.to_string(), named.partition, reason.to_owned()))
                .collect()
        })
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct LogScrubber {
    plane: Arc<Plane>,
    scrubber: Mutex<Scrubber>,
}

#[pymethods]
impl LogScrubber {
    #[new]
    fn new(plane: &DataPlane, log_dir: usize) -> PyResult<Self> {
        let dir = plane.log_dirs.get(log_dir);
        let dir = dir.ok_or_else(|| PyIndexError::new_err("no such log directory"))?;
        Ok(Self {
            plane: Arc::clone(&plane.plane),
            scrubber: Mutex::new(Scrubber::new(dir)),
        })
    }

    fn begin(&self, py: Python<'_>) -> u64 {
        let partitions = locked(py, &self.plane, |all| {
            let entries = all.core.partitions();
            entries.map(|(_, entry)| Arc::clone(&entry.partition)).collect()
        });
        py.detach(|| {
            self.scrubber
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .begin(partitions)
        })
    }

    fn step(&self, py: Python<'_>, budget_bytes: u64) -> (u64, u64, bool) {
        let step = py.detach(|| {
            self.scrubber
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .step(budget_bytes)
        });
        (step.verified_bytes, step.cost_bytes, step.is_finished)
    }

    fn take_failures(&self) -> Vec<(String, i32, String)> {
        let mut scrubber = self.scrubber.lock().unwrap_or_else(PoisonError::into_inner);
        let failures = scrubber.failures.drain(..);
        failures
            .map(|(name, reason)| (name.topic.to_string(), name.partition, reason))
            .collect()
    }
}

#[pyclass(frozen, get_all, module = "ottla._native")]
pub struct RecordedLog {
    name: String,
    segments: Vec<(i64, u64, bool)>,
    corrupt_ranges: Vec<(i64, i64, String)>,
    gaps_below: i64,
}

#[pyfunction]
#[allow(clippy::needless_pass_by_value)] // Python passes owned values
pub fn recorded_logs(py: Python<'_>, data_dir: PathBuf) -> PyResult<Vec<RecordedLog>> {
    let logs = py.detach(|| manifest::recorded_logs(&RealFs, &data_dir))?;
    let convert = |log: manifest::RecordedLog| {
        let ranges = log.corrupt_ranges.into_iter();
        RecordedLog {
            name: log.name,
            segments: log.segments,
            corrupt_ranges: ranges
                .map(|range| (range.first_offset, range.end_offset, range.reason))
                .collect(),
            gaps_below: log.gaps_below,
        }
    };
    Ok(logs.into_iter().map(convert).collect())
}

fn describe<'py>(py: Python<'py>, stats: &CleanStats) -> PyResult<Bound<'py, PyDict>> {
    let described = PyDict::new(py);
    described.set_item("read_bytes", stats.read_bytes)?;
    described.set_item("written_bytes", stats.written_bytes)?;
    described.set_item("records_read", stats.records_read)?;
    described.set_item("records_kept", stats.records_kept)?;
    described.set_item("keys", stats.keys)?;
    described.set_item("segments_before", stats.segments_before)?;
    described.set_item("segments_after", stats.segments_after)?;
    Ok(described)
}
