//! Converts authentication states and authorization decisions from Python.

use ottla_plane::data_plane::permissions::Action;
use ottla_plane::session::admission::Admission;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Decodes a connection's access level. 0 is full access, and a positive number identifies the principal whose
/// permissions apply. -1 is no access, -2 is no access while SASL tokens are expected, and -3 means that the principal
/// is not identified yet.
pub fn admission(number: i64) -> PyResult<Admission> {
    match number {
        0 => Ok(Admission::Everything),
        -1 => Ok(Admission::Nothing),
        -2 => Ok(Admission::Tokens),
        -3 => Ok(Admission::Unidentified),
        _ => u32::try_from(number)
            .map(Admission::Granted)
            .map_err(|_| PyValueError::new_err(format!("invalid admission {number}"))),
    }
}

/// Converts (action, name, is allowed) tuples.
pub fn decisions(decided: Vec<(u8, String, bool)>) -> PyResult<Vec<(Action, String, bool)>> {
    let decided = decided.into_iter().map(|(action, name, is_allowed)| {
        let action = Action::from_number(action).ok_or_else(|| PyValueError::new_err("unknown action"))?;
        Ok((action, name, is_allowed))
    });
    decided.collect()
}
