//! Acquires the I/O thread's lock from a thread that holds the GIL.

use ottla_io::{Connections, Plane};
use pyo3::prelude::*;

/// Runs `act` under the lock, and releases the GIL if the lock is contended. `act` must not touch Python objects,
/// because the garbage collector could re-enter the plane.
pub fn locked<T: Send>(py: Python<'_>, plane: &Plane, act: impl FnOnce(&mut Connections) -> T + Send) -> T {
    if let Some(mut connections) = plane.try_lock() {
        return act(&mut connections);
    }
    py.detach(|| act(&mut plane.lock()))
}
