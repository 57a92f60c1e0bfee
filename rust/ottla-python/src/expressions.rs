//! Regular expressions supplied by clients.

use ottla_plane::expressions;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedStr;

#[pyclass(frozen, module = "ottla._native")]
pub struct Expressions(expressions::Expressions);

#[pymethods]
impl Expressions {
    #[new]
    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn new(expressions: Vec<PyBackedStr>) -> PyResult<Self> {
        expressions::Expressions::new(expressions.iter().map(|expression| &**expression))
            .map(Self)
            .map_err(|error| PyValueError::new_err(error.to_string()))
    }

    fn matching(&self, text: &str) -> Vec<usize> {
        self.0.matching(text)
    }
}
