//! Runs the column builder of `ottla_codec::columns`, and passes its buffers to `ottla._columns.builder`.

use std::collections::VecDeque;
use std::sync::Mutex;

use ottla_codec::columns::{self, Budget, Column, Deferred, Form, Layout, Source, Spec, TooLarge};
use ottla_codec::{Fault, Problem, avro, protobuf};
use pyo3::buffer::{Element, PyBuffer};
use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyMemoryView};

use super::{Object, PlanReader, build, library, named};
use crate::buffers::{fill, share};
use crate::delivery::lock;

const HEADING: &str = "the bytes do not match their";
/// Columns are built and dropped by recursion.
const DEPTH_MAX: usize = 200;
const SPARE_BYTES_MAX: usize = 16 << 20;

type Spare = VecDeque<Vec<u8>>;

/// The data buffers of the last batch, with each column before its children. The C library would return them to the
/// system, and faulting their pages in again costs more than decoding does.
static SPARE: Mutex<Spare> = Mutex::new(Spare::new());

fn reuse_buffers(column: &mut Column, spare: &mut Spare) {
    column.data = spare.pop_front().unwrap_or_default();
    column.data.clear();
    column.children.iter_mut().for_each(|child| reuse_buffers(child, spare));
}

fn column_of(given: &Bound<'_, PyAny>, depth: usize) -> PyResult<Column> {
    if depth > DEPTH_MAX {
        return Err(PyValueError::new_err("the columns are nested too deeply"));
    }
    let spec = Spec {
        layout: named(&given.getattr("layout")?, &Layout::ALL)?,
        name: given.getattr("name")?.extract()?,
        form: named(
            &given.getattr("form")?,
            &[Form::Number, Form::Text, Form::Either, Form::Message],
        )?,
        scale: given.getattr("scale")?.extract()?,
        factor: given.getattr("factor")?.extract()?,
        is_nanoseconds: given.getattr("is_nanoseconds")?.extract()?,
        has_nanos: !given.getattr("nanos")?.is_none(),
        has_default: !given.getattr("default")?.is_none(),
        has_aliases: given.getattr("has_aliases")?.extract()?,
        element_bytes: given.getattr("element_bytes")?.extract()?,
    };
    let children = given.getattr("children")?.try_iter()?;
    let children = children.map(|child| column_of(&child?, depth + 1));
    Column::new(spec, children.collect::<PyResult<_>>()?).ok_or_else(|| PyValueError::new_err("a column is malformed"))
}

fn payloads<'a>(offsets: &[u8], data: &'a [u8], start: usize) -> PyResult<Vec<&'a [u8]>> {
    columns::payloads(offsets, data, start).ok_or_else(|| PyValueError::new_err("an offset is out of range"))
}

#[pyfunction]
#[allow(clippy::too_many_arguments)] // the last four are keywords
#[pyo3(signature = (reader, column, offsets, data, *, start, allocate, budget_bytes, is_strict))]
pub fn read_columns(
    reader: Option<&Bound<'_, PlanReader>>,
    column: &Bound<'_, PyAny>,
    offsets: &Bound<'_, PyAny>,
    data: &Bound<'_, PyAny>,
    start: usize,
    allocate: &Bound<'_, PyAny>,
    budget_bytes: usize,
    is_strict: bool,
) -> PyResult<(Option<ColumnBuffers>, usize)> {
    let (py, plan) = (column.py(), reader.map(|reader| &reader.get().plan));
    let source = match plan {
        Some(plan) if plan.is_avro => Source::Avro(plan.without_objects()),
        Some(plan) => Source::Protobuf(plan.without_objects()),
        None => Source::Json { is_strict },
    };
    let (mut column, mut budget) = (column_of(column, 0)?, Budget(budget_bytes));
    reuse_buffers(&mut column, &mut lock(&SPARE));
    let (offsets, data) = (share(offsets)?, share(data)?);
    let payloads = payloads(&offsets, &data, start)?;
    match py
        .detach(|| columns::read(source, &payloads, &mut column, &mut budget))
        .map_err(|fault| *fault)
    {
        Ok(()) => {
            let spare = Spare::new();
            let buffers = Export {
                allocate,
                reader,
                spare,
            }
            .column(column, &[])?;
            Ok((Some(buffers), budget_bytes - budget.0))
        }
        Err(Fault { problem, path }) => match (problem, plan) {
            (Problem::Other(TooLarge), _) => Ok((None, budget_bytes + 1)),
            (Problem::Text(text), None) => Err(PyValueError::new_err(text)),
            (Problem::Text(text), Some(plan)) => {
                let problem = Problem::Text(text);
                Err(plan.error(py, HEADING, Fault { problem, path }))
            }
        },
    }
}

#[pyfunction]
pub fn without_prefix(
    prefix: &[u8],
    offsets: &Bound<'_, PyAny>,
    data: &Bound<'_, PyAny>,
    allocate: &Bound<'_, PyAny>,
) -> PyResult<Option<Object>> {
    let (offsets, data) = (share(offsets)?, share(data)?);
    let payloads = payloads(&offsets, &data, 0)?;
    let Some(data_bytes) = columns::bytes_after(prefix, &payloads) else {
        return Ok(None);
    };
    let offsets_bytes = 4 * (payloads.len() + 1);
    let both = allocate.call1((offsets_bytes + data_bytes,))?;
    fill(&PyMemoryView::from(&both)?.call_method1("cast", ("B",))?, |both| {
        let (offsets, data) = both.split_at_mut(offsets_bytes);
        columns::copy_after(prefix.len(), &payloads, offsets, data);
    })?;
    Ok(Some(both.unbind()))
}

#[pyclass(frozen, module = "ottla._native")]
pub struct ColumnBuffers {
    #[pyo3(get)]
    length: usize,
    #[pyo3(get)]
    validity: Option<Object>,
    #[pyo3(get)]
    offsets: Option<Object>,
    #[pyo3(get)]
    data: Object,
    #[pyo3(get)]
    nanos: Option<Object>,
    #[pyo3(get)]
    order: Option<Object>,
    #[pyo3(get)]
    children: Vec<Py<ColumnBuffers>>,
    #[pyo3(get)]
    has_repeated_keys: bool,
    #[pyo3(get)]
    has_other_fields: bool,
    deferred: Vec<Deferred>,
    reader: Option<Py<PlanReader>>,
    /// The names of the column's field and of those around it, from the innermost.
    path: Vec<String>,
}

/// Returns where each cell is if the deferred ones follow the column, and those. All defaults are the same cell.
fn order_of(length: usize, cells: Vec<(usize, Deferred)>) -> (Vec<i32>, Vec<Deferred>) {
    if cells.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let (mut order, mut distinct, mut default) = ((0..length as i32).collect::<Vec<_>>(), Vec::new(), None);
    for (position, cell) in cells {
        let next = (length + distinct.len()) as i32;
        order[position] = match cell {
            Deferred::Default => *default.get_or_insert(next),
            _ => next,
        };
        if order[position] == next {
            distinct.push(cell);
        }
    }
    (order, distinct)
}

/// Copies filled columns into buffers of Python.
struct Export<'a, 'py> {
    allocate: &'a Bound<'py, PyAny>,
    reader: Option<&'a Bound<'py, PlanReader>>,
    spare: Spare,
}

impl Export<'_, '_> {
    /// `format` is that of the items in Python's module `struct`.
    fn buffer<T: Element>(&self, items: &[T], format: &str) -> PyResult<Object> {
        let buffer = self.allocate.call1((size_of_val(items),))?;
        if !items.is_empty() {
            let view = PyMemoryView::from(&buffer)?.call_method1("cast", (format,))?;
            PyBuffer::get(&view)?.copy_from_slice(buffer.py(), items)?;
        }
        Ok(buffer.unbind())
    }

    fn optional<T: Element>(&self, items: &[T], format: &str) -> PyResult<Option<Object>> {
        (!items.is_empty()).then(|| self.buffer(items, format)).transpose()
    }

    fn column(&mut self, column: Column, outer: &[String]) -> PyResult<ColumnBuffers> {
        let py = self.allocate.py();
        let name = Some(column.spec.name).filter(|name| !name.is_empty());
        let path: Vec<_> = name.into_iter().chain(outer.iter().cloned()).collect();
        let data = self.buffer(&column.data, "B")?;
        self.spare.push_back(column.data);
        let children = column
            .children
            .into_iter()
            .map(|child| Py::new(py, self.column(child, &path)?));
        let children = children.collect::<PyResult<_>>()?;
        let (order, deferred) = order_of(column.len, column.deferred);
        Ok(ColumnBuffers {
            length: column.len,
            validity: self.optional(&column.validity, "B")?,
            offsets: self.optional(&column.offsets, "i")?,
            data,
            nanos: self.optional(&column.nanos, "i")?,
            order: self.optional(&order, "i")?,
            children,
            has_repeated_keys: column.has_repeated_keys,
            has_other_fields: column.has_other_fields,
            deferred,
            reader: self.reader.map(|reader| reader.clone().unbind()),
            path,
        })
    }
}

impl Drop for Export<'_, '_> {
    fn drop(&mut self) {
        if self.spare.iter().map(Vec::capacity).sum::<usize>() <= SPARE_BYTES_MAX {
            *lock(&SPARE) = std::mem::take(&mut self.spare);
        }
    }
}

#[pymethods]
impl ColumnBuffers {
    #[getter]
    fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    fn deferred<'py>(&self, py: Python<'py>, index: usize) -> PyResult<Bound<'py, PyAny>> {
        match (self.deferred.get(index), &self.reader) {
            (Some(Deferred::Number(number)), _) => Ok(PyInt::new(py, *number).into_any()),
            (Some(Deferred::Json(text)), _) => Ok(PyBytes::new(py, text).into_any()),
            (Some(Deferred::Default), _) => Ok(library(py)?.unset.bind(py).clone()),
            (Some(Deferred::Encoded { node, bits, bytes }), Some(reader)) => {
                let plan = &reader.get().plan;
                let build = build::Objects(py, plan.library);
                let value = if plan.is_avro {
                    avro::read_node(&plan.nodes, &build, *node, bytes)
                } else {
                    protobuf::read_node(&plan.nodes, &build, *node, *bits, bytes)
                };
                value.map_err(|mut fault| {
                    fault
                        .path
                        .extend(self.path.iter().map(|name| name.chars().take(100).collect()));
                    plan.error(py, HEADING, *fault)
                })
            }
            _ => Err(PyIndexError::new_err("the column has no such deferred cell")),
        }
    }
}
