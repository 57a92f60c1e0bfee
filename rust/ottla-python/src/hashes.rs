//! Checksums and non-cryptographic hashes whose values must match Kafka's or those of other nodes.

use ottla_client::partitioner;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use twox_hash::{XxHash3_64, XxHash64};

#[pyfunction]
#[pyo3(name = "crc32c")]
pub fn checksum(data: &[u8]) -> u32 {
    crc32c::crc32c(data)
}

#[pyfunction]
pub fn murmur2(key: &[u8]) -> i32 {
    partitioner::murmur2(key)
}

/// The seed of Kafka Streams' `Murmur3`.
const SEED: u32 = 104_729;

#[pyfunction]
pub fn murmur3_128<'py>(py: Python<'py>, mut data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    let hash = murmur3::murmur3_x64_128(&mut data, SEED)?;
    Ok(PyBytes::new(py, &hash.rotate_left(64).to_be_bytes()))
}

/// Returns the unsigned 64-bit hash of `data` with seed 0. `algorithm` is `xxh64` or `xxh3_64`.
#[pyfunction]
pub fn xxhash(data: &[u8], algorithm: &str) -> PyResult<u64> {
    match algorithm {
        "xxh64" => Ok(XxHash64::oneshot(0, data)),
        "xxh3_64" => Ok(XxHash3_64::oneshot(data)),
        _ => Err(PyValueError::new_err(format!(
            "unknown xxHash algorithm {algorithm:?}: use \"xxh64\" or \"xxh3_64\""
        ))),
    }
}
