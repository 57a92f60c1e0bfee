//! Access to the memory of Python objects without a copy, and without the GIL.

use bytes::Bytes;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyMemoryView;

/// Read-only memory of a Python object. Any thread may drop it: unlike a `PyBuffer`, it never waits for the GIL, and
/// `PyO3` releases the view during a later call from Python.
struct Shared {
    /// No Python code has this view, so none can release it.
    _view: Py<PyMemoryView>,
    start: *const u8,
    len: usize,
}

// SAFETY: the memory is only read.
unsafe impl Send for Shared {}

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the view keeps these bytes exported, so their owner can neither free nor move them.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}

/// Returns the bytes of a buffer. A read-only one is shared, and must not change afterwards. Others are copied.
pub fn share(content: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    let view = PyMemoryView::from(content)?;
    let buffer = PyBuffer::<u8>::get(&view)?;
    let (start, len) = (buffer.buf_ptr().cast_const().cast(), buffer.len_bytes());
    if !buffer.readonly() || !buffer.is_c_contiguous() || len == 0 {
        return Ok(buffer.to_vec(content.py())?.into());
    }
    let view = view.unbind();
    Ok(Bytes::from_owner(Shared {
        _view: view,
        start,
        len,
    }))
}

/// Lets `write` fill a writable buffer, without the GIL. No other thread may use the buffer meanwhile.
pub fn fill<T: Send>(target: &Bound<'_, PyAny>, write: impl FnOnce(&mut [u8]) -> T + Send) -> PyResult<T> {
    let buffer = PyBuffer::<u8>::get(target)?;
    if buffer.readonly() || !buffer.is_c_contiguous() {
        return Err(PyValueError::new_err("the buffer must be writable and contiguous"));
    }
    let bytes = match buffer.len_bytes() {
        0 => &mut [],
        // SAFETY: the buffer stays exported for this call, and the caller does not use it meanwhile.
        len => unsafe { std::slice::from_raw_parts_mut(buffer.buf_ptr().cast(), len) },
    };
    Ok(target.py().detach(|| write(bytes)))
}
