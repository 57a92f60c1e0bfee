//! Calls the functions of serdes. The built-in ones for text, JSON and schemas need no call.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyString};
use pyo3::{ffi, intern};

use crate::codec::{PlanWriter, SchemaReader};
use crate::json::JsonEncoder;

/// Calls a function with up to three arguments. In the stable ABI of Python 3.11, `call1` creates a tuple for them.
#[inline]
pub fn call<'py, const N: usize>(
    function: &Bound<'py, PyAny>,
    arguments: [&Bound<'py, PyAny>; N],
) -> PyResult<Bound<'py, PyAny>> {
    const { assert!(N <= 3) };
    let at = |index| {
        arguments
            .get(index)
            .map_or(std::ptr::null_mut(), |each: &&Bound<PyAny>| each.as_ptr())
    };
    // SAFETY: the arguments are live objects that end with a null pointer, and the result is a new reference or null.
    unsafe {
        let result = ffi::PyObject_CallFunctionObjArgs(function.as_ptr(), at(0), at(1), at(2), at(N));
        Bound::from_owned_ptr_or_err(function.py(), result)
    }
}

pub fn bytes_or_none<'py>(py: Python<'py>, data: Option<&[u8]>) -> Bound<'py, PyAny> {
    data.map_or_else(|| py.None().into_bound(py), |data| PyBytes::new(py, data).into_any())
}

/// Like `str.encode`, but a lone surrogate, which JSON can express, gets three bytes like its neighbours (WTF-8).
#[pyfunction]
#[pyo3(signature = (text, /))]
pub fn encode_text<'py>(text: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    if let Ok(Ok(data)) = text.cast_exact::<PyString>().map(PyStringMethods::encode_utf8) {
        return Ok(data.into_any());
    }
    let class = text.py().get_type::<PyString>();
    class.call_method1("encode", (text, "utf-8", "surrogatepass"))
}

/// The inverse of `encode_text`.
#[pyfunction]
#[pyo3(signature = (data, /))]
pub fn decode_text<'py>(data: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let py = data.py();
    if let Ok(data) = data.cast_exact::<PyBytes>()
        && let Ok(text) = PyString::from_bytes(py, data.as_bytes())
    {
        return Ok(text.into_any());
    }
    let class = py.get_type::<PyBytes>();
    class.call_method1("decode", (data, "utf-8", "surrogatepass"))
}

static ENCODE_TEXT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static DECODE_TEXT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// A serde's `serialize`.
pub enum Serializer<'a, 'py> {
    Text(&'a Bound<'py, PyAny>),
    Json(&'a JsonEncoder),
    Plan(Bound<'py, PlanWriter>),
    Other(&'a Bound<'py, PyAny>),
}

impl<'a, 'py> Serializer<'a, 'py> {
    pub fn new(function: &'a Bound<'py, PyAny>) -> PyResult<Self> {
        let py = function.py();
        Ok(match function.cast_exact::<JsonEncoder>() {
            Ok(encoder) => Self::Json(encoder.get()),
            _ if function.is(ENCODE_TEXT.import(py, "ottla._native", "encode_text")?) => Self::Text(function),
            _ if function.is(py.get_type::<PyString>().getattr(intern!(py, "encode"))?) => Self::Text(function),
            // A registry serde's `ForTopic` has its writer there, once it has found one.
            _ => match function.getattr(intern!(py, "__call__")).map(Bound::cast_into_exact) {
                Ok(Ok(writer)) => Self::Plan(writer),
                _ => Self::Other(function),
            },
        })
    }

    #[inline]
    pub fn write(&self, object: &Bound<'py, PyAny>, scratch: &mut Vec<u8>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Self::Text(function) => match object.cast_exact::<PyString>().map(PyStringMethods::encode_utf8) {
                Ok(Ok(data)) => Ok(data.into_any()),
                _ => call(function, [object]),
            },
            Self::Json(encoder) => encoder.encode(object, scratch),
            Self::Plan(writer) => writer.get().write(object.clone(), scratch),
            Self::Other(function) => call(function, [object]),
        }
    }
}

/// A serde's `deserialize`.
pub struct Deserializer {
    function: Py<PyAny>,
    /// Whether it is `decode_text` or `bytes.decode`, which need no intermediate object for UTF-8.
    is_text: bool,
    schemas: Option<Py<SchemaReader>>,
}

impl Deserializer {
    pub fn new(function: Bound<'_, PyAny>) -> PyResult<Self> {
        let py = function.py();
        Ok(Self {
            is_text: function.is(DECODE_TEXT.import(py, "ottla._native", "decode_text")?)
                || function.is(py.get_type::<PyBytes>().getattr(intern!(py, "decode"))?),
            schemas: function.cast_exact().ok().cloned().map(Bound::unbind),
            function: function.unbind(),
        })
    }

    #[inline]
    pub fn read<'py>(&self, py: Python<'py>, data: Option<&[u8]>) -> PyResult<Bound<'py, PyAny>> {
        match (data, &self.schemas) {
            (Some(data), _) if self.is_text => match PyString::from_bytes(py, data) {
                Ok(text) => Ok(text.into_any()),
                Err(_) => self.read_object(bytes_or_none(py, Some(data))),
            },
            (Some(data), Some(reader)) => reader.get().read(py, data),
            _ => self.read_object(bytes_or_none(py, data)),
        }
    }

    #[inline]
    pub fn read_object<'py>(&self, data: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        if data.is_none() {
            return Ok(data);
        }
        call(self.function.bind(data.py()), [&data])
    }
}
