//! `SimulatedDisk`: replaces a node's disk and threads in a simulation.

#![allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values

use std::path::PathBuf;
use std::sync::Arc;

use ottla_log::fs::LogFs;
use ottla_log::real_fs::RealFs;
use ottla_log::sim_fs::{Crash, Effect, Fault, Operation, SimFs};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct SimulatedDisk(SimFs);

/// Returns the simulated file system if there is one, otherwise the real one.
pub fn file_system(disk: Option<&SimulatedDisk>) -> Arc<dyn LogFs> {
    match disk {
        Some(disk) => Arc::new(disk.0.clone()),
        None => Arc::new(RealFs),
    }
}

#[pymethods]
impl SimulatedDisk {
    #[new]
    fn new(seed: u64) -> Self {
        Self(SimFs::new(seed))
    }

    fn write_file(&self, path: PathBuf, content: &[u8]) -> PyResult<()> {
        for directory in path.ancestors().skip(1) {
            self.0.create_dir_all(directory)?;
            self.0.sync_dir(directory)?;
        }
        Ok(self.0.replace(&path, content, true)?)
    }

    fn read_file(&self, path: PathBuf) -> PyResult<Vec<u8>> {
        Ok(self.0.read(&path)?)
    }

    fn remove_file(&self, path: PathBuf) -> PyResult<()> {
        Ok(self.0.remove_file(&path)?)
    }

    fn paths(&self) -> Vec<String> {
        self.0.paths().iter().map(|path| path.display().to_string()).collect()
    }

    fn corrupt(&self, path: PathBuf, content: Option<&[u8]>) {
        self.0.corrupt(&path, content);
    }

    fn write_back(&self) -> PyResult<()> {
        Ok(self.0.sync_all("".as_ref())?)
    }

    #[getter]
    fn is_down(&self) -> bool {
        self.0.is_down()
    }

    fn crash_after(&self, changes: u64) {
        self.0.crash_after(self.0.changes() + changes);
    }

    #[pyo3(signature = (*, loses_power))]
    fn restart(&self, loses_power: bool) {
        self.0.restart(if loses_power {
            Crash::PowerFails
        } else {
            Crash::ProcessDies
        });
    }

    fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.0.set_capacity(free_bytes.map(|free| self.0.used_bytes() + free));
    }

    #[pyo3(signature = (operation, *, path_suffix, times, errno))]
    fn fail(&self, operation: &str, path_suffix: String, times: u32, errno: Option<i32>) -> PyResult<()> {
        let operation = match operation {
            "write" => Operation::Write,
            "sync" => Operation::Sync,
            other => return Err(PyValueError::new_err(format!("{other} is neither write nor sync"))),
        };
        self.0.inject(Fault {
            path_suffix,
            operation,
            effect: errno.map_or(Effect::IsLost, Effect::Fails),
            after: 0,
            times,
        });
        Ok(())
    }

    fn lose_writes_at_sync(&self, directory: PathBuf) {
        let is_segment = |path: &PathBuf| path.starts_with(&directory) && path.extension() == Some("log".as_ref());
        for path in self.0.paths().into_iter().filter(is_segment) {
            self.0.inject(Fault {
                path_suffix: path.to_string_lossy().into_owned(),
                operation: Operation::Sync,
                effect: Effect::DropsPages,
                after: 0,
                times: 1,
            });
        }
    }

    fn heal(&self) {
        self.0.heal();
        self.0.set_capacity(None);
    }
}
