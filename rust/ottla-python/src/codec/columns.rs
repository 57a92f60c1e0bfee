//! Runs the column builder of `ottla_codec::columns`, and passes its buffers to `ottla._columns.builder`.

use ottla_codec::columns::{self, Budget, Column, Deferred, Form, Layout, Source, Spec, TooLarge};
use ottla_codec::{Fault, Problem, avro, protobuf};
use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt};

use super::{PlanReader, build, library, named};
use crate::buffers::share;

const HEADING: &str = "the bytes do not match their";
/// Columns are built and dropped by recursion.
const DEPTH_MAX: usize = 200;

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

/// Returns the cells of an Arrow column of bytes.
fn cells<'a>(offsets: &[u8], data: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let offset = |bytes: [u8; 4]| u32::from_ne_bytes(bytes) as usize;
    let pairs = offsets.as_chunks().0.windows(2);
    pairs.map(|pair| data.get(offset(pair[0])..offset(pair[1]))).collect()
}

#[pyfunction]
#[pyo3(signature = (reader, column, offsets, data, *, budget_bytes, is_strict))]
pub fn read_columns(
    reader: Option<&Bound<'_, PlanReader>>,
    column: &Bound<'_, PyAny>,
    offsets: &Bound<'_, PyAny>,
    data: &Bound<'_, PyAny>,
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
    let (offsets, data) = (share(offsets)?, share(data)?);
    let payloads = cells(&offsets, &data).ok_or_else(|| PyValueError::new_err("an offset is out of range"))?;
    match py
        .detach(|| columns::read(source, &payloads, &mut column, &mut budget))
        .map_err(|fault| *fault)
    {
        Ok(()) => Ok((
            Some(ColumnBuffers::new(py, column, reader, &[])?),
            budget_bytes - budget.0,
        )),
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

#[pyclass(frozen, module = "ottla._native")]
pub struct ColumnBuffers {
    #[pyo3(get)]
    length: usize,
    #[pyo3(get)]
    validity: Option<Py<PyBytes>>,
    #[pyo3(get)]
    offsets: Option<Py<PyBytes>>,
    #[pyo3(get)]
    data: Py<PyBytes>,
    #[pyo3(get)]
    nanos: Option<Py<PyBytes>>,
    #[pyo3(get)]
    order: Option<Py<PyBytes>>,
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

fn numbers(py: Python<'_>, numbers: &[i32]) -> PyResult<Option<Py<PyBytes>>> {
    if numbers.is_empty() {
        return Ok(None);
    }
    let bytes = PyBytes::new_with(py, 4 * numbers.len(), |out| {
        let pairs = out.as_chunks_mut().0.iter_mut().zip(numbers);
        pairs.for_each(|(out, number)| *out = number.to_ne_bytes());
        Ok(())
    });
    Ok(Some(bytes?.unbind()))
}

/// Returns where each cell is if the deferred ones follow the column, and those. All defaults are the same cell.
fn order_of(length: usize, cells: Vec<(usize, Deferred)>) -> (Vec<i32>, Vec<Deferred>) {
    if cells.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let (mut order, mut distinct, mut default) = (Vec::from_iter(0..length as i32), Vec::new(), None);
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

impl ColumnBuffers {
    fn new(py: Python<'_>, column: Column, reader: Option<&Bound<'_, PlanReader>>, outer: &[String]) -> PyResult<Self> {
        let name = Some(column.spec.name).filter(|name| !name.is_empty());
        let path: Vec<_> = name.into_iter().chain(outer.iter().cloned()).collect();
        let children = column.children.into_iter();
        let children = children.map(|child| Py::new(py, Self::new(py, child, reader, &path)?));
        let (order, deferred) = order_of(column.len, column.deferred);
        Ok(Self {
            length: column.len,
            validity: (!column.validity.is_empty()).then(|| PyBytes::new(py, &column.validity).unbind()),
            offsets: numbers(py, &column.offsets)?,
            data: PyBytes::new(py, &column.data).unbind(),
            nanos: numbers(py, &column.nanos)?,
            order: numbers(py, &order)?,
            children: children.collect::<PyResult<_>>()?,
            has_repeated_keys: column.has_repeated_keys,
            has_other_fields: column.has_other_fields,
            deferred,
            reader: reader.map(|reader| reader.clone().unbind()),
            path,
        })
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
