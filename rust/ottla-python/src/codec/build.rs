//! Creates the Python objects that a reader finds.

use ottla_codec::calendar::Date;
use ottla_codec::{Atom, Build, fail};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString};

use super::reading::set_attribute;
use super::{Cause, Library, Object, Outcome, raised};
use crate::streams::serdes::call;

pub struct Objects<'py>(pub Python<'py>, pub &'static Library);

// The stable ABI has no functions for dates and times. Their constructors take the state that `pickle` stores, which
// needs no object for each part.
fn date_state(Date(year, month, day): Date) -> [u8; 4] {
    [(year >> 8) as u8, year as u8, month, day]
}

fn time_state(micros: i64) -> [u8; 6] {
    let (seconds, [.., high, middle, low]) = (micros / 1_000_000, (micros % 1_000_000).to_be_bytes());
    [
        (seconds / 3600) as u8,
        (seconds / 60 % 60) as u8,
        (seconds % 60) as u8,
        high,
        middle,
        low,
    ]
}

/// Parses the usual form of a UUID.
fn uuid_number(text: &[u8]) -> Option<u128> {
    let mut number = 0;
    for (at, byte) in <&[u8; 36]>::try_from(text).ok()?.iter().enumerate() {
        match at {
            8 | 13 | 18 | 23 => (*byte == b'-').then_some(())?,
            _ => number = number << 4 | u128::from(char::from(*byte).to_digit(16)?),
        }
    }
    Some(number)
}

impl<'py> Objects<'py> {
    fn uuid(&self, text: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        let Self(py, library) = *self;
        let Some(number) = uuid_number(text) else {
            return call(library.uuid.bind(py), [PyString::from_bytes(py, text)?.as_any()]);
        };
        // As `UUID.__setstate__` does. The constructor would take longer than the rest of a typical record.
        let (made, number) = (
            call(library.new_object.bind(py), [library.uuid.bind(py)])?,
            number.into_pyobject(py)?,
        );
        set_attribute(&made, intern!(py, "int"), &number)?;
        set_attribute(&made, intern!(py, "is_safe"), library.uuid_safety.bind(py))?;
        Ok(made)
    }

    fn logical(&self, atom: Atom<'_>) -> PyResult<Bound<'py, PyAny>> {
        let Self(py, library) = *self;
        let state = |bytes: &[u8]| PyBytes::new(py, bytes).into_any();
        match atom {
            Atom::Uuid(text) => self.uuid(text),
            Atom::Decimal(text) => call(library.decimal.bind(py), [PyString::new(py, text).as_any()]),
            Atom::Date(date) => call(library.date.bind(py), [&state(&date_state(date))]),
            Atom::Time(micros) => call(library.time.bind(py), [&state(&time_state(micros))]),
            Atom::Timestamp(date, micros, is_utc) => {
                let mut both = [0; 10];
                both[..4].copy_from_slice(&date_state(date));
                both[4..].copy_from_slice(&time_state(micros));
                if is_utc {
                    return call(library.datetime.bind(py), [&state(&both), library.utc.bind(py)]);
                }
                call(library.datetime.bind(py), [&state(&both)])
            }
            _ => Ok(py.None().into_bound(py)),
        }
    }
}

impl<'py> Build for Objects<'py> {
    type Constant = Object;
    type Value = Bound<'py, PyAny>;
    type Error = Cause;

    #[inline]
    fn atom(&self, atom: Atom<'_>) -> Outcome<Self::Value> {
        let py = self.0;
        Ok(match atom {
            Atom::Null => py.None().into_bound(py),
            Atom::Boolean(value) => PyBool::new(py, value).to_owned().into_any(),
            Atom::Signed(number) => PyInt::new(py, number).into_any(),
            Atom::Unsigned(number) => PyInt::new(py, number).into_any(),
            Atom::Float(number) => PyFloat::new(py, number).into_any(),
            Atom::Bytes(bytes) => PyBytes::new(py, bytes).into_any(),
            Atom::Text(bytes) => PyString::from_bytes(py, bytes)
                .or_else(|_| fail("is not UTF-8"))?
                .into_any(),
            _ => self.logical(atom).map_err(raised)?,
        })
    }

    #[inline]
    fn constant(&self, constant: &Object) -> Self::Value {
        constant.bind(self.0).clone()
    }

    fn call(&self, function: &Object, value: Self::Value) -> Outcome<Self::Value> {
        call(function.bind(self.0), [&value]).map_err(raised)
    }

    fn array(&self, items: Vec<Self::Value>) -> Outcome<Self::Value> {
        PyList::new(self.0, items).map(Bound::into_any).map_err(raised)
    }

    #[inline]
    fn mapping(&self, template: Option<&Object>) -> Outcome<Self::Value> {
        match template.and_then(|template| template.bind(self.0).cast_exact::<PyDict>().ok()) {
            Some(template) => template.copy().map(Bound::into_any).map_err(raised),
            None => Ok(PyDict::new(self.0).into_any()),
        }
    }

    #[inline]
    fn set(&self, mapping: &Self::Value, key: Self::Value, value: Self::Value) -> Outcome<()> {
        let dict = mapping.cast_exact::<PyDict>().expect("from `mapping`");
        dict.set_item(key, value).map_err(raised)
    }
}
