//! Runs the plans of `ottla._schemas.formats.plan` between bytes and Python objects.

mod avro;
mod build;
mod columns;
mod inspect;
mod protobuf;
mod reading;

use std::sync::OnceLock;

use ottla_codec::{Encoding, Fault, Kind, Node, Part, Problem, Shape, is_valid};
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyString};
use pyo3::{PyTraverseError, PyVisit};

pub use self::columns::{ColumnBuffers, read_columns, without_prefix};
pub use self::reading::{InstanceBuilder, SchemaReader};
use crate::streams::serdes::call;

type Object = Py<PyAny>;
type Outcome<T> = ottla_codec::Outcome<T, Cause>;

pub enum Cause {
    Raised(PyErr),
    /// A value, and the index of the node that rejects it. The text is made late, because unions try several nodes.
    Unfit(Object, usize),
}

#[cold]
#[allow(clippy::unnecessary_box_returns)] // `Outcome` holds it boxed
fn raised(error: PyErr) -> Box<Fault<Cause>> {
    Fault::of(Problem::Other(Cause::Raised(error)))
}

/// The objects of Python's library that values are made of.
pub struct Library {
    date: Object,
    time: Object,
    datetime: Object,
    utc: Object,
    epoch: Object,
    local_epoch: Object,
    decimal: Object,
    uuid: Object,
    uuid_safety: Object,
    new_object: Object,
    unset: Object,
}

fn library(py: Python<'_>) -> PyResult<&'static Library> {
    static LIBRARY: PyOnceLock<Library> = PyOnceLock::new();
    LIBRARY.get_or_try_init(py, || {
        let get = |module: &str, name: &str| py.import(module)?.getattr(name).map(Bound::unbind);
        let (datetime, utc) = (get("datetime", "datetime")?, get("datetime", "UTC")?);
        Ok(Library {
            date: get("datetime", "date")?,
            time: get("datetime", "time")?,
            epoch: datetime.call1(py, (1970, 1, 1, 0, 0, 0, 0, &utc))?,
            local_epoch: datetime.call1(py, (1970, 1, 1))?,
            datetime,
            utc,
            decimal: get("decimal", "Decimal")?,
            uuid: get("uuid", "UUID")?,
            uuid_safety: get("uuid", "SafeUUID")?.getattr(py, "unknown")?,
            new_object: get("builtins", "object")?.getattr(py, "__new__")?,
            unset: get("msgspec", "UNSET")?,
        })
    })
}

fn named<T: Copy + std::fmt::Debug>(name: &Bound<'_, PyAny>, choices: &[T]) -> PyResult<T> {
    let wanted = name.extract::<&str>()?.replace('-', "");
    let found = choices
        .iter()
        .find(|one| format!("{one:?}").eq_ignore_ascii_case(&wanted));
    found
        .copied()
        .ok_or_else(|| PyValueError::new_err(format!("a plan has no {name}")))
}

fn part(given: &Bound<'_, PyAny>, unset: &Object) -> PyResult<Part<Object>> {
    use Shape::{Entries, One, Optional, Packed, Repeated, Skipped};
    let label = given.getattr("name")?.extract::<String>()?;
    Ok(Part {
        node: given.getattr("node")?.extract()?,
        name: PyString::intern(given.py(), &label).into_any().unbind(),
        label,
        shape: named(
            &given.getattr("shape")?,
            &[One, Skipped, Optional, Repeated, Packed, Entries],
        )?,
        number: given.getattr("number")?.extract()?,
        oneof: given.getattr("oneof")?.extract()?,
        is_group: given.getattr("is_group")?.extract()?,
        default: Some(given.getattr("default")?.unbind()).filter(|default| !default.is(unset)),
    })
}

fn node(given: &Bound<'_, PyAny>, unset: &Object) -> PyResult<Node<Object>> {
    use Encoding::{Closed, Fixed, Plain, Zigzag};
    let parts = given.getattr("parts")?.try_iter()?;
    Ok(Node {
        kind: named(&given.getattr("kind")?, &Kind::ALL)?,
        parts: parts.map(|one| part(&one?, unset)).collect::<PyResult<_>>()?,
        object: given.getattr("object")?.unbind(),
        label: given.getattr("label")?.extract()?,
        size: given.getattr("size")?.extract()?,
        unit_us: given.getattr("unit_us")?.extract()?,
        scale: given.getattr("scale")?.extract()?,
        precision: given.getattr("precision")?.extract()?,
        encoding: named(&given.getattr("encoding")?, &[Plain, Zigzag, Fixed, Closed])?,
        data: given.getattr("data")?.extract()?,
    })
}

pub struct Plan {
    nodes: Vec<Node<Object>>,
    /// For each node, the function that converts a value which it does not take as it is.
    coercions: Vec<Object>,
    /// The nodes for the column builder, which runs without the GIL.
    bare: OnceLock<Vec<Node<()>>>,
    is_avro: bool,
    library: &'static Library,
}

impl Plan {
    fn new(py: Python<'_>, format: &str, given: &[Bound<'_, PyAny>]) -> PyResult<Self> {
        let library = library(py)?;
        let coercions = given.iter().map(|one| one.getattr("coerce").map(Bound::unbind));
        let plan = Self {
            nodes: given
                .iter()
                .map(|one| node(one, &library.unset))
                .collect::<PyResult<_>>()?,
            coercions: coercions.collect::<PyResult<_>>()?,
            bare: OnceLock::new(),
            is_avro: format == "AVRO",
            library,
        };
        is_valid(&plan.nodes)
            .then_some(plan)
            .ok_or_else(|| PyValueError::new_err("the plan is malformed"))
    }

    fn without_objects(&self) -> &[Node<()>] {
        self.bare
            .get_or_init(|| self.nodes.iter().map(Node::without_objects).collect())
    }

    #[cold]
    fn error(&self, py: Python<'_>, heading: &str, mut fault: Fault<Cause>) -> PyErr {
        let problem = match fault.problem {
            Problem::Text(text) => text,
            Problem::Other(Cause::Raised(error)) if !error.is_instance_of::<PyException>(py) => return error,
            Problem::Other(Cause::Raised(error)) => {
                let text: String = error.value(py).to_string().chars().take(500).collect();
                format!("is invalid: {text}")
            }
            Problem::Other(Cause::Unfit(value, _)) if value.is_none(py) => "is null, which is not allowed".into(),
            Problem::Other(Cause::Unfit(value, index)) => {
                let shown = py
                    .import("reprlib")
                    .and_then(|module| module.call_method1("repr", (value,)));
                let shown = shown.map_or_else(|_| "a value".into(), |text| text.to_string());
                format!("is {shown}, which is not {}", self.nodes[index].label)
            }
        };
        fault.path.reverse();
        fault.path.truncate(20);
        let format = if self.is_avro { "Avro" } else { "Protobuf" };
        PyValueError::new_err(match fault.path.join(".") {
            path if path.is_empty() => format!("{heading} {format} schema: the value {problem}"),
            path => format!("{heading} {format} schema: the field '{path}' {problem}"),
        })
    }

    fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        let objects = self.nodes.iter().map(|node| &node.object);
        objects.chain(&self.coercions).try_for_each(|object| visit.call(object))
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct PlanReader {
    plan: Plan,
    fallback: Option<Object>,
}

impl PlanReader {
    #[inline]
    fn read<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        let (plan, build) = (&self.plan, build::Objects(py, self.plan.library));
        let read = if plan.is_avro {
            ottla_codec::avro::read
        } else {
            ottla_codec::protobuf::read
        };
        read(&plan.nodes, &build, data).or_else(|fault| self.after_fault(py, data, *fault))
    }

    #[cold]
    fn after_fault<'py>(&self, py: Python<'py>, data: &[u8], fault: Fault<Cause>) -> PyResult<Bound<'py, PyAny>> {
        let error = self.plan.error(py, "the bytes do not match their", fault);
        match &self.fallback {
            Some(fallback) if error.is_instance_of::<PyValueError>(py) => {
                call(fallback.bind(py), [PyBytes::new(py, data).as_any()])
            }
            _ => Err(error),
        }
    }
}

#[pymethods]
impl PlanReader {
    #[new]
    #[pyo3(signature = (format, nodes, fallback = None))]
    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn new(py: Python<'_>, format: &str, nodes: Vec<Bound<'_, PyAny>>, fallback: Option<Object>) -> PyResult<Self> {
        Plan::new(py, format, &nodes).map(|plan| Self { plan, fallback })
    }

    #[pyo3(signature = (data, start = 0, /))]
    fn __call__<'py>(&self, data: &Bound<'py, PyAny>, start: usize) -> PyResult<Bound<'py, PyAny>> {
        let py = data.py();
        let Ok(data) = data.cast::<PyBytes>() else {
            return self.__call__(PyBytes::new(py, &data.extract::<Vec<u8>>()?).as_any(), start);
        };
        self.read(py, data.as_bytes().get(start..).unwrap_or_default())
    }

    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.fallback)?;
        self.plan.traverse(&visit)
    }
}

#[pyclass(frozen, module = "ottla._native")]
pub struct PlanWriter {
    plan: Plan,
    prefix: Vec<u8>,
    is_strict: bool,
    prepare: Option<Object>,
    prepared: Option<Object>,
}

impl PlanWriter {
    /// `out` is scratch space.
    #[inline]
    pub fn write<'py>(&self, mut value: Bound<'py, PyAny>, out: &mut Vec<u8>) -> PyResult<Bound<'py, PyAny>> {
        let (py, plan) = (value.py(), &self.plan);
        if let Some(prepare) = &self.prepare
            && !self
                .prepared
                .as_ref()
                .is_some_and(|class| inspect::is_exactly(&value, class))
        {
            value = call(prepare.bind(py), [&value])?;
        }
        out.clear();
        out.extend_from_slice(&self.prefix);
        let write = if plan.is_avro { avro::write } else { protobuf::write };
        match write(plan, &value, self.is_strict, out) {
            Ok(()) => Ok(PyBytes::new(py, out).into_any()),
            Err(fault) => Err(plan.error(py, "the value does not match its", *fault)),
        }
    }
}

#[pymethods]
impl PlanWriter {
    #[new]
    #[pyo3(signature = (format, nodes, prefix, *, is_strict = false, prepare = None, prepared = None))]
    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn new(
        py: Python<'_>,
        format: &str,
        nodes: Vec<Bound<'_, PyAny>>,
        prefix: Vec<u8>,
        is_strict: bool,
        prepare: Option<Object>,
        prepared: Option<Object>,
    ) -> PyResult<Self> {
        let plan = Plan::new(py, format, &nodes)?;
        Ok(Self {
            plan,
            prefix,
            is_strict,
            prepare,
            prepared,
        })
    }

    #[pyo3(signature = (value, /))]
    fn __call__<'py>(&self, value: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.write(value, &mut Vec::with_capacity(512))
    }

    #[allow(clippy::needless_pass_by_value)] // PyO3 requires this signature
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.prepare)?;
        visit.call(&self.prepared)?;
        self.plan.traverse(&visit)
    }
}
