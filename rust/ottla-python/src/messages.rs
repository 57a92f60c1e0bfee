//! Binds `ottla_record::message` to Python objects, for protocol messages and records of internal topics.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Mutex;

use ottla_log::cache::lock;
use ottla_record::message::{Atom, Build, Field, Inspect, Kind, MessageError, Shape, read, write};
use ottla_record::wire::{Reader, Writer};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::{PyOverflowError, PyValueError};
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyString, PyTuple, PyType};

/// The number of structs decoded or encoded before the GIL is released: well under a millisecond of work.
const STRUCTS_PER_SLICE: u32 = 1 << 10;
const MESSAGE_BYTES: usize = 256;
const RECENT_UUIDS: usize = 64;

/// `ottla._protocol.schema.FieldShape`.
#[derive(FromPyObject)]
struct FieldShape<'py> {
    name: Bound<'py, PyString>,
    kind: String,
    r#struct: Option<StructShape<'py>>,
    is_array: bool,
    nullable: bool,
    tag: Option<u32>,
}

/// `ottla._protocol.schema.StructShape`.
#[derive(FromPyObject)]
struct StructShape<'py> {
    target: Bound<'py, PyType>,
    fields: Vec<FieldShape<'py>>,
    is_flexible: bool,
    defaults: Bound<'py, PyDict>,
}

/// An immutable Python class with slots, whose instances are created without arguments.
struct Class {
    target: Py<PyType>,
    /// The names and default values of the fields on the wire.
    fields: Vec<(Py<PyString>, Py<PyAny>)>,
    /// The names and default values of the fields that a message may omit, and of those that this version lacks.
    optional: Vec<(Py<PyString>, Py<PyAny>)>,
    /// The indexes of the fields that are error codes.
    error_codes: Vec<usize>,
}

fn shape(given: &StructShape<'_>) -> PyResult<Shape<Class>> {
    let py = given.target.py();
    let mut names = Vec::new();
    let mut fields = Vec::new();
    let optional = given.defaults.copy()?;
    for field in &given.fields {
        let default = given.defaults.get_item(&field.name)?;
        names.push((
            field.name.clone().unbind(),
            default.map_or_else(|| py.None(), Bound::unbind),
        ));
        if field.tag.is_none() && optional.contains(&field.name)? {
            optional.del_item(&field.name)?;
        }
        fields.push(Field {
            name: field.name.to_string(),
            kind: kind(field)?,
            is_array: field.is_array,
            is_nullable: field.nullable,
            tag: field.tag,
        });
    }
    let class = Class {
        target: given.target.clone().unbind(),
        fields: names,
        error_codes: (0..fields.len())
            .filter(|&place| fields[place].name.ends_with("error_code"))
            .collect(),
        optional: optional
            .iter()
            .map(|(name, default)| Ok((name.cast_into::<PyString>()?.unbind(), default.unbind())))
            .collect::<PyResult<_>>()?,
    };
    Ok(Shape::new(class, fields, given.is_flexible))
}

fn kind(field: &FieldShape<'_>) -> PyResult<Kind<Class>> {
    if let Some(given) = &field.r#struct {
        return shape(given).map(Kind::Struct);
    }
    Ok(match field.kind.as_str() {
        "bool" => Kind::Bool,
        "int8" => Kind::Signed(1),
        "int16" => Kind::Signed(2),
        "int32" | "timedelta_i32" => Kind::Signed(4),
        "int64" | "timedelta_i64" | "datetime_i64" => Kind::Signed(8),
        "uint8" => Kind::Unsigned(1),
        "uint16" => Kind::Unsigned(2),
        "uint32" => Kind::Unsigned(4),
        "uint64" => Kind::Unsigned(8),
        "float64" => Kind::Float,
        "error_code" => Kind::ErrorCode,
        "uuid" => Kind::Uuid,
        "string" => Kind::String,
        "bytes" | "records" => Kind::Bytes,
        other => return Err(PyValueError::new_err(format!("unknown field type {other:?}"))),
    })
}

/// An encoding or decoding error.
enum Failure {
    Message(MessageError),
    Python(PyErr),
}

impl From<MessageError> for Failure {
    fn from(error: MessageError) -> Self {
        Self::Message(error)
    }
}

impl From<PyErr> for Failure {
    fn from(error: PyErr) -> Self {
        Self::Python(error)
    }
}

/// Creates and inspects Python objects for the codec.
struct Objects<'py> {
    py: Python<'py>,
    errors: &'static Errors,
    structs: Cell<u32>,
    /// Called with each error code other than 0 that is encoded.
    on_error: Option<Bound<'py, PyAny>>,
}

impl<'py> Objects<'py> {
    fn new(py: Python<'py>) -> PyResult<Self> {
        Ok(Self {
            py,
            errors: Errors::get(py)?,
            structs: Cell::new(0),
            on_error: None,
        })
    }

    /// Releases the GIL periodically, as the interpreter does, because a message may be large.
    fn count(&self) {
        self.structs.set(self.structs.get() + 1);
        if self.structs.get().is_multiple_of(STRUCTS_PER_SLICE) {
            self.py.detach(|| ());
        }
    }
}

/// The members of `ottla.errors.ErrorCode`.
struct Errors {
    members: HashMap<i16, Py<PyAny>>,
    unknown: Py<PyAny>,
}

impl Errors {
    fn get(py: Python<'_>) -> PyResult<&'static Self> {
        static ERRORS: PyOnceLock<Errors> = PyOnceLock::new();
        ERRORS.get_or_try_init(py, || {
            let class = py.import("ottla.errors")?.getattr("ErrorCode")?;
            let members = class.try_iter()?.map(|member| {
                let member = member?;
                Ok((member.extract()?, member.unbind()))
            });
            Ok(Self {
                members: members.collect::<PyResult<_>>()?,
                unknown: class.getattr("UNKNOWN_SERVER_ERROR")?.unbind(),
            })
        })
    }

    /// Maps an unrecognized code to the unknown error instead of failing, because brokers may be newer.
    fn member(&self, code: i16) -> &Py<PyAny> {
        self.members.get(&code).unwrap_or(&self.unknown)
    }
}

/// Returns a `uuid.UUID`. Recent ones are reused: messages repeat a few ids, and the constructor is slow.
fn uuid(py: Python<'_>, id: [u8; 16]) -> PyResult<Bound<'_, PyAny>> {
    type Recent = Option<([u8; 16], Py<PyAny>)>;
    static UUID: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    // No Python code may run under this lock, because it could release the GIL.
    static RECENT: Mutex<[Recent; RECENT_UUIDS]> = Mutex::new([const { None }; RECENT_UUIDS]);
    let place = usize::from(id[15]) % RECENT_UUIDS;
    if let Some((_, known)) = lock(&RECENT)[place].as_ref().filter(|(known, _)| *known == id) {
        return Ok(known.bind(py).clone());
    }
    let class = UUID.import(py, "uuid", "UUID")?;
    let created = class.call1((py.None(), PyBytes::new(py, &id)))?;
    let evicted = lock(&RECENT)[place].replace((id, created.clone().unbind()));
    drop(evicted);
    Ok(created)
}

/// Sets a slot of a new instance, as `object.__setattr__` does. Message classes are frozen, so `setattr` would raise.
fn init_slot(instance: &Bound<'_, PyAny>, name: &Py<PyString>, value: &Bound<'_, PyAny>) -> PyResult<()> {
    // Safety: all three pointers are live references, and this thread is attached to the interpreter.
    match unsafe { ffi::PyObject_GenericSetAttr(instance.as_ptr(), name.as_ptr(), value.as_ptr()) } {
        0 => Ok(()),
        _ => Err(PyErr::fetch(instance.py())),
    }
}

impl<'py> Build for Objects<'py> {
    type Class = Class;
    type Value = Bound<'py, PyAny>;
    type Error = Failure;

    fn begin(&self, class: &Class) -> Result<Self::Value, Failure> {
        self.count();
        // Safety: an instance is a garbage-collected object with nothing but slots, which start out empty. They are
        // filled below and by `set`, before Python code sees the instance.
        let made = unsafe {
            let made = ffi::PyType_GenericAlloc(class.target.as_ptr().cast(), 0);
            Bound::from_owned_ptr_or_err(self.py, made)?
        };
        for (name, default) in &class.optional {
            init_slot(&made, name, default.bind(self.py))?;
        }
        Ok(made)
    }

    fn set(&self, of: &Self::Value, class: &Class, place: usize, value: Self::Value) -> Result<(), Failure> {
        Ok(init_slot(of, &class.fields[place].0, &value)?)
    }

    fn atom(&self, atom: Atom<'_>) -> Result<Self::Value, Failure> {
        let py = self.py;
        Ok(match atom {
            Atom::Null => py.None().into_bound(py),
            Atom::Bool(truth) => truth.into_pyobject(py).map_err(PyErr::from)?.to_owned().into_any(),
            Atom::Signed(number) => number.into_pyobject(py).map_err(PyErr::from)?.into_any(),
            Atom::Unsigned(number) => number.into_pyobject(py).map_err(PyErr::from)?.into_any(),
            Atom::Float(number) => number.into_pyobject(py).map_err(PyErr::from)?.into_any(),
            Atom::ErrorCode(code) => self.errors.member(code).bind(py).clone(),
            Atom::Uuid(id) if id == [0; 16] => py.None().into_bound(py),
            Atom::Uuid(id) => uuid(py, id)?,
            Atom::String(text) => {
                // Safety: the pointer and the length are those of a slice. Invalid UTF-8 is replaced, as in Java.
                unsafe {
                    let replace = c"replace".as_ptr();
                    let made = ffi::PyUnicode_DecodeUTF8(text.as_ptr().cast(), text.len() as isize, replace);
                    Bound::from_owned_ptr_or_err(py, made)?
                }
            }
            Atom::Bytes(bytes) => PyBytes::new(py, bytes).into_any(),
        })
    }

    fn array(&self, items: Vec<Self::Value>) -> Result<Self::Value, Failure> {
        Ok(PyTuple::new(self.py, items)?.into_any())
    }
}

impl<'py> Inspect for Objects<'py> {
    type Class = Class;
    type Value = Bound<'py, PyAny>;
    type Error = Failure;

    fn field(&self, of: &Self::Value, class: &Class, place: usize) -> Result<Self::Value, Failure> {
        let value = of.getattr(class.fields[place].0.bind(self.py))?;
        if let Some(on_error) = &self.on_error
            && class.error_codes.contains(&place)
            && value.is_truthy()?
        {
            on_error.call1((&value,))?;
        }
        Ok(value)
    }

    fn is_default(&self, value: &Self::Value, class: &Class, place: usize) -> Result<bool, Failure> {
        let default = class.fields[place].1.bind(self.py);
        Ok(value.is(default) || value.eq(default)?)
    }

    fn default(&self, class: &Class) -> Result<Self::Value, Failure> {
        Ok(class.target.bind(self.py).call0()?)
    }

    fn is_null(&self, value: &Self::Value) -> bool {
        value.is_none()
    }

    fn truth(&self, value: &Self::Value) -> Result<bool, Failure> {
        Ok(value.is_truthy()?)
    }

    fn signed(&self, value: &Self::Value) -> Result<i64, Failure> {
        Ok(value.extract()?)
    }

    fn unsigned(&self, value: &Self::Value) -> Result<u64, Failure> {
        Ok(value.extract()?)
    }

    fn float(&self, value: &Self::Value) -> Result<f64, Failure> {
        Ok(value.extract()?)
    }

    fn uuid(&self, value: &Self::Value) -> Result<[u8; 16], Failure> {
        if !value.is_truthy()? {
            return Ok([0; 16]);
        }
        Ok(value.getattr(pyo3::intern!(self.py, "bytes"))?.extract()?)
    }

    fn string<'v>(&self, value: &'v Self::Value) -> Result<&'v str, Failure> {
        Ok(value.cast::<PyString>().map_err(PyErr::from)?.to_str()?)
    }

    fn bytes<'v>(&self, value: &'v Self::Value) -> Result<Cow<'v, [u8]>, Failure> {
        if let Ok(bytes) = value.cast::<PyByteArray>() {
            return Ok(Cow::Owned(bytes.to_vec()));
        }
        Ok(Cow::Borrowed(value.cast::<PyBytes>().map_err(PyErr::from)?.as_bytes()))
    }

    fn items(&self, value: &Self::Value) -> Result<Vec<Self::Value>, Failure> {
        self.count();
        if let Ok(items) = value.cast::<PyTuple>() {
            return Ok(items.iter().collect());
        }
        Ok(value.try_iter()?.collect::<PyResult<_>>()?)
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct MessageCodec {
    what: String,
    shape: Shape<Class>,
    items_max: usize,
}

impl MessageCodec {
    fn read<'py>(&self, py: Python<'py>, reader: &mut Reader<'_>) -> PyResult<Bound<'py, PyAny>> {
        static MALFORMED: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        read(&self.shape, reader, &Objects::new(py)?).map_err(|failure| match failure {
            Failure::Python(error) => error,
            Failure::Message(error) => MALFORMED
                .import(py, "ottla._protocol.errors", "MalformedMessage")
                .and_then(|class| class.call1((format!("{}: {error}", self.what),)))
                .map_or_else(|error| error, PyErr::from_value),
        })
    }
}

#[pymethods]
impl MessageCodec {
    #[new]
    #[pyo3(signature = (shape, what, *, items_max=None))]
    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn new(shape: StructShape<'_>, what: String, items_max: Option<usize>) -> PyResult<Self> {
        Ok(Self {
            what,
            shape: self::shape(&shape)?,
            items_max: items_max.unwrap_or(usize::MAX),
        })
    }

    fn decode<'py>(&self, py: Python<'py>, body: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        self.read(py, &mut Reader::new(body).limit_items(self.items_max))
    }

    #[allow(clippy::needless_pass_by_value)] // Python passes owned values
    fn decode_buffer<'py>(&self, py: Python<'py>, body: PyBuffer<u8>) -> PyResult<Bound<'py, PyAny>> {
        if !body.is_c_contiguous() || body.len_bytes() == 0 {
            return self.decode(py, &body.to_vec(py)?);
        }
        // Safety: the buffer stays exported for this call, and the caller does not write to it meanwhile.
        let bytes = unsafe { std::slice::from_raw_parts(body.buf_ptr().cast::<u8>(), body.len_bytes()) };
        self.decode(py, bytes)
    }

    fn decode_at<'py>(&self, py: Python<'py>, buffer: &[u8], position: usize) -> PyResult<(Bound<'py, PyAny>, usize)> {
        let mut reader = Reader::at(buffer, position);
        let start = reader.position();
        let found = self.read(py, &mut reader)?;
        Ok((found, reader.position() - start))
    }

    #[pyo3(signature = (message, prefix, on_error=None))]
    fn encode<'py>(
        &self,
        py: Python<'py>,
        message: &Bound<'py, PyAny>,
        prefix: &[u8],
        on_error: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut writer = Writer::with_capacity(MESSAGE_BYTES);
        writer.raw(prefix);
        let objects = Objects {
            on_error,
            ..Objects::new(py)?
        };
        match write(&self.shape, message, &mut writer, &objects) {
            Ok(()) => Ok(PyBytes::new(py, &writer.into_bytes())),
            Err(Failure::Python(error)) => Err(error),
            Err(Failure::Message(error)) => Err(PyOverflowError::new_err(format!("{}: {error}", self.what))),
        }
    }
}
