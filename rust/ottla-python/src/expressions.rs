//! Regular expressions supplied by clients, schemas and connector configurations.

use fancy_regex::RegexBuilder;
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
    fn new(py: Python<'_>, expressions: Vec<PyBackedStr>) -> PyResult<Self> {
        py.detach(|| expressions::Expressions::new(expressions.iter().map(|expression| &**expression)))
            .map(Self)
            .map_err(|error| PyValueError::new_err(error.to_string()))
    }

    fn matching(&self, text: &str) -> Vec<usize> {
        self.0.matching(text)
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct Regex(fancy_regex::Regex);

#[pymethods]
impl Regex {
    #[new]
    #[pyo3(signature = (pattern, *, backtracks_max))]
    fn new(py: Python<'_>, pattern: &str, backtracks_max: usize) -> PyResult<Self> {
        py.detach(|| RegexBuilder::new(pattern).backtrack_limit(backtracks_max).build())
            .map(Self)
            .map_err(|error| PyValueError::new_err(error.to_string()))
    }

    #[getter]
    fn group_names(&self) -> Vec<Option<&str>> {
        self.0.capture_names().collect()
    }

    fn search<'t>(&self, text: &'t str) -> PyResult<Option<Vec<Option<&'t str>>>> {
        let found = self.0.captures(text);
        let found = found.map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(found.map(|groups| groups.iter().map(|group| group.map(|it| it.as_str())).collect()))
    }
}
