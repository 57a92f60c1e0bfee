//! Acquires the I/O threads' locks from a thread that holds the GIL.

use std::sync::PoisonError;

use ottla_io::{Connections, Plane};
use pyo3::prelude::*;
use pyo3::sync::MutexExt;

/// Runs `act` under a thread's lock, and releases the GIL if the lock is contended. `act` must not touch Python objects,
/// because the garbage collector could re-enter the plane.
pub fn on_thread<T: Send>(
    py: Python<'_>,
    plane: &Plane,
    thread: usize,
    act: impl FnOnce(&mut Connections) -> T + Send,
) -> T {
    if let Some(mut connections) = plane.try_lock(thread) {
        return act(&mut connections);
    }
    py.detach(|| act(&mut plane.lock_thread(thread)))
}

/// Like `on_thread`, for the first thread. Use it to read what all threads know, and for what only the first one does.
pub fn locked<T: Send>(py: Python<'_>, plane: &Plane, act: impl FnOnce(&mut Connections) -> T + Send) -> T {
    on_thread(py, plane, 0, act)
}

/// Like `on_thread`, for each thread in order. Use it to change what each thread has a copy of. Such calls do not
/// overlap, so each finds the copies equal.
pub fn everywhere(py: Python<'_>, plane: &Plane, act: impl FnMut(&mut Connections) + Send) {
    on_threads(py, plane, 0..plane.thread_count(), act);
}

/// Like `everywhere`, in the given order. Wakes the threads whose connections `act` has given work.
pub fn on_threads(
    py: Python<'_>,
    plane: &Plane,
    threads: impl Iterator<Item = usize>,
    mut act: impl FnMut(&mut Connections) + Send,
) {
    let acquire = || {
        plane
            .all_threads
            .lock_py_attached(py)
            .unwrap_or_else(PoisonError::into_inner)
    };
    let _exclusive = (plane.thread_count() > 1).then(acquire);
    for thread in threads {
        let has_work = on_thread(py, plane, thread, |connections| {
            act(connections);
            connections.core.has_touched()
        });
        if has_work {
            plane.wake_thread(thread);
        }
    }
}
