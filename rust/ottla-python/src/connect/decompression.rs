//! Streaming decompression of zstd files. Python's standard library has it only from version 3.14.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use zstd::stream::raw::{Decoder, Operation};

#[pyclass(module = "ottla._native")]
pub struct ZstdDecoder(Decoder<'static>);

#[pymethods]
impl ZstdDecoder {
    #[new]
    fn new() -> PyResult<Self> {
        Ok(Self(Decoder::new()?))
    }

    fn decompress<'py>(
        &mut self,
        py: Python<'py>,
        data: &[u8],
        bytes_max: u32,
    ) -> PyResult<(Bound<'py, PyBytes>, usize, bool)> {
        let mut out = vec![0; bytes_max as usize];
        let status = py.detach(|| self.0.run_on_buffers(data, &mut out))?;
        let written = PyBytes::new(py, &out[..status.bytes_written]);
        Ok((written, status.bytes_read, status.remaining == 0))
    }
}
