//! The steps of a registry serde before and after its plan: finding the plan, and creating an instance.

use std::ptr::null_mut;
use std::sync::Mutex;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyInt, PySet, PyTuple, PyType};
use pyo3::{PyTraverseError, PyVisit, ffi, intern};

use super::inspect::Value;
use super::{Object, PlanReader, named};
use crate::delivery::lock;
use crate::streams::serdes::call;

/// Sets an attribute as `object.__setattr__` does, so that a frozen class accepts it.
#[inline]
pub fn set_attribute(object: &Value<'_>, name: &Value<'_>, value: &Value<'_>) -> PyResult<()> {
    // SAFETY: all three are live objects, and the call takes no reference from them.
    match unsafe { ffi::PyObject_GenericSetAttr(object.as_ptr(), name.as_ptr(), value.as_ptr()) } {
        0 => Ok(()),
        _ => Err(PyErr::fetch(object.py())),
    }
}

#[derive(Clone, Copy, Debug)]
enum Style {
    Pydantic,
    Dataclass,
    Struct,
}

#[pyclass(frozen, module = "ottla._native")]
pub struct InstanceBuilder {
    class: Py<PyType>,
    style: Style,
    /// The name, the type, and whether it may be `None`.
    fields: Vec<(Object, Object, bool)>,
    names: Py<PySet>,
    validate: Object,
}

impl InstanceBuilder {
    #[inline]
    fn is_valid(&self, values: &Bound<'_, PyDict>) -> bool {
        let (mut at, mut key, mut value) = (0, null_mut(), null_mut());
        // SAFETY: no Python code runs here, so the dict keeps its borrowed items alive.
        let is_valid = |(name, class, is_optional): &(Object, Object, bool)| unsafe {
            ffi::PyDict_Next(values.as_ptr(), &raw mut at, &raw mut key, &raw mut value) != 0
                && key == name.as_ptr()
                && (ffi::Py_TYPE(value).cast() == class.as_ptr() || (*is_optional && value == ffi::Py_None()))
        };
        values.len() == self.fields.len() && self.fields.iter().all(is_valid)
    }

    #[inline]
    fn allocate<'py>(&self, py: Python<'py>) -> PyResult<Value<'py>> {
        // SAFETY: `new` has checked that the class has no native base but `object`, whose instances need no more than
        // zeroed memory. The result is a new reference or null.
        unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_GenericAlloc(self.class.as_ptr().cast(), 0)) }
    }
}

#[pymethods]
impl InstanceBuilder {
    #[new]
    fn new(
        kind: Bound<'_, PyType>,
        style: &Value<'_>,
        fields: Vec<(Object, Object, bool)>,
        validate: Object,
    ) -> PyResult<Self> {
        let (py, style) = (
            kind.py(),
            named(style, &[Style::Pydantic, Style::Dataclass, Style::Struct])?,
        );
        if !matches!(style, Style::Struct) {
            call(super::library(py)?.new_object.bind(py), [kind.as_any()])?; // raises TypeError if that is not safe
        }
        Ok(Self {
            names: PySet::new(py, fields.iter().map(|field| &field.0))?.unbind(),
            class: kind.unbind(),
            style,
            fields,
            validate,
        })
    }

    #[pyo3(signature = (value, /))]
    fn __call__<'py>(&self, value: &Value<'py>) -> PyResult<Value<'py>> {
        let py = value.py();
        let Some(values) = value.cast_exact::<PyDict>().ok().filter(|values| self.is_valid(values)) else {
            return call(self.validate.bind(py), [value]);
        };
        if matches!(self.style, Style::Struct) {
            return self.class.bind(py).call((), Some(values));
        }
        let (instance, none) = (self.allocate(py)?, py.None().into_bound(py));
        if matches!(self.style, Style::Dataclass) {
            for (name, value) in values {
                set_attribute(&instance, &name, &value)?;
            }
            return Ok(instance);
        }
        // As `BaseModel.model_construct` does.
        // SAFETY: the argument is a live object, and the result is a new reference or null.
        let names = unsafe { Bound::from_owned_ptr_or_err(py, ffi::PySet_New(self.names.as_ptr())) }?;
        set_attribute(&instance, intern!(py, "__dict__"), value)?;
        set_attribute(&instance, intern!(py, "__pydantic_fields_set__"), &names)?;
        set_attribute(&instance, intern!(py, "__pydantic_extra__"), &none)?;
        set_attribute(&instance, intern!(py, "__pydantic_private__"), &none)?;
        Ok(instance)
    }

    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.class)?;
        visit.call(&self.validate)
    }
}

#[pyclass(frozen, dict, weakref, module = "ottla._native")]
pub struct SchemaReader {
    find: Object,
    /// The last result of `find`. No Python code runs while the lock is held.
    last: Mutex<Option<Py<PyTuple>>>,
}

impl SchemaReader {
    #[inline]
    fn steps<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyTuple>> {
        let last = lock(&self.last).as_ref().map(|last| last.bind(py).clone());
        if let Some(last) = last
            && data.starts_with(last.get_borrowed_item(0)?.extract()?)
        {
            return Ok(last);
        }
        let found = call(self.find.bind(py), [PyBytes::new(py, data).as_any()])?.cast_into::<PyTuple>()?;
        let _dropped_after_the_lock = lock(&self.last).replace(found.clone().unbind());
        Ok(found)
    }

    #[inline]
    pub fn read<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<Value<'py>> {
        let steps = self.steps(py, data)?;
        let step = |index| steps.get_borrowed_item(index);
        let (start, read, convert) = (step(0)?.extract::<&[u8]>()?.len(), step(1)?, step(2)?);
        let value = match read.cast_exact::<PlanReader>() {
            Ok(plan) => plan.get().read(py, data.get(start..).unwrap_or_default())?,
            Err(_) => call(&read, [PyBytes::new(py, data).as_any(), PyInt::new(py, start).as_any()])?,
        };
        match convert.cast_exact::<InstanceBuilder>() {
            Ok(builder) => builder.get().__call__(&value),
            Err(_) if convert.is_none() => Ok(value),
            Err(_) => call(&convert, [&value]),
        }
    }
}

#[pymethods]
impl SchemaReader {
    #[new]
    fn new(find: Object) -> Self {
        let last = Mutex::default();
        Self { find, last }
    }

    #[pyo3(signature = (data, /))]
    fn __call__<'py>(&self, data: &Value<'py>) -> PyResult<Value<'py>> {
        match data.cast::<PyBytes>() {
            Ok(bytes) => self.read(data.py(), bytes.as_bytes()),
            Err(_) => self.read(data.py(), &data.extract::<Vec<u8>>()?),
        }
    }

    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.find)?;
        self.last.try_lock().map_or(Ok(()), |last| visit.call(last.as_ref()))
    }
}
