//! The batches that `ottla migrate` appends to a copy.

use ottla_client::mirror;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::buffers::share;

#[pyclass(frozen, get_all, module = "ottla._native")]
pub struct MirroredBatches {
    batches: Py<PyBytes>,
    next_offset: i64,
    leader_epoch: i32,
    records: i64,
    has_holes: bool,
    error: Option<String>,
}

#[pyfunction]
#[allow(clippy::needless_pass_by_value)] // Python passes owned values
pub fn mirror_batches(data: &Bound<'_, PyAny>, offset: i64, aborted: Vec<(i64, i64)>) -> PyResult<MirroredBatches> {
    let (py, data) = (data.py(), share(data)?);
    let made = py.detach(|| mirror::rewrite(&data, offset, &aborted));
    Ok(MirroredBatches {
        batches: PyBytes::new(py, &made.batches).unbind(),
        next_offset: made.next_offset,
        leader_epoch: made.leader_epoch,
        records: made.records,
        has_holes: made.has_holes,
        error: made.error,
    })
}
