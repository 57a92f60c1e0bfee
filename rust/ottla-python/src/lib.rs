//! `ottla._native`: converts arguments, calls the other crates, and converts results.
#![allow(missing_docs)] // the documentation of every item is in the stubs in python/ottla/_native/

mod buffers;
mod codec;
mod commits;
mod connect;
mod connections;
mod data_plane;
mod delivery;
mod errors;
mod expressions;
mod fetched;
mod fetched_records;
mod hashes;
mod json;
mod locked;
mod maintenance;
mod messages;
mod metrics;
mod mirrored;
mod moving;
mod options;
mod partition;
mod permissions;
mod producing;
mod quorum;
mod record_fields;
mod record_slice;
mod records;
mod remote;
mod repair;
mod replicated;
mod simulation;
mod streams;
mod tls;

use pyo3::prelude::*;

#[pymodule(gil_used = true)]
mod _native {
    use ottla_log::locking::{LockTime, start_timing};
    use pyo3::prelude::*;
    use pyo3::types::PyDict;

    #[pymodule_export]
    use crate::codec::{
        ColumnBuffers, InstanceBuilder, PlanReader, PlanWriter, SchemaReader, read_columns, without_prefix,
    };
    #[pymodule_export]
    use crate::commits::CommitGate;
    #[pymodule_export]
    use crate::connect::decompression::ZstdDecoder;
    #[pymodule_export]
    use crate::connect::json::SchemaJsonWriter;
    #[pymodule_export]
    use crate::connect::rows::{MySqlRows, RowConverter, pgoutput_row};
    #[pymodule_export]
    use crate::connections::CachedResponseHandle;
    #[pymodule_export]
    use crate::data_plane::DataPlane;
    #[pymodule_export]
    use crate::delivery::Delivery;
    #[pymodule_export]
    use crate::expressions::{Expressions, Regex};
    #[pymodule_export]
    use crate::fetched::ConsumerRecord;
    #[pymodule_export]
    use crate::fetched_records::FetchedRecords;
    #[pymodule_export]
    use crate::hashes::{checksum, murmur2, murmur3_128, xxhash};
    #[pymodule_export]
    use crate::json::JsonEncoder;
    #[pymodule_export]
    use crate::maintenance::{LogMaintenance, LogScrubber, RecordedLog, recorded_logs};
    #[pymodule_export]
    use crate::messages::MessageCodec;
    #[pymodule_export]
    use crate::mirrored::{MirroredBatches, mirror_batches};
    #[pymodule_export]
    use crate::moving::LogMove;
    #[pymodule_export]
    use crate::partition::{CorruptRange, Partition, PartitionOffsets, PendingAppend};
    #[pymodule_export]
    use crate::producing::{PendingBatch, RecordAccumulator};
    #[pymodule_export]
    use crate::quorum::{
        PyQuorum, QuorumCorruptError, QuorumFailedError, QuorumJob, QuorumJobDone, QuorumLog, QuorumNoSpaceError,
        QuorumNotLeaderError,
    };
    #[pymodule_export]
    use crate::record_slice::RecordSlice;
    #[pymodule_export]
    use crate::records::{BatchSlicer, RecordBatch, build_batch, decode_batches, find_batch};
    #[pymodule_export]
    use crate::remote::{RemoteChunk, RemoteCompaction, RemoteLog, RemoteStatus, RemoteUpload};
    #[pymodule_export]
    use crate::repair::{ReplicaReader, SetAsideRecords};
    #[pymodule_export]
    use crate::replicated::ReplicatedPlane;
    #[pymodule_export]
    use crate::simulation::SimulatedDisk;
    #[pymodule_export]
    use crate::streams::cache::{CacheEntries, aggregate};
    #[pymodule_export]
    use crate::streams::input::{SourceRecord, SourceRecords, SourceRun, source_records};
    #[pymodule_export]
    use crate::streams::output::append_rows;
    #[pymodule_export]
    use crate::streams::row_buffer::RowBuffer;
    #[pymodule_export]
    use crate::streams::serdes::{decode_text, encode_text};
    #[pymodule_export]
    use crate::tls::{TlsClientSettings, TlsSession, TlsSettings};

    #[pyfunction]
    fn keep_freed_memory() -> bool {
        ottla_log::platform::keep_freed_memory()
    }

    #[pyfunction]
    fn release_freed_memory(py: Python<'_>) {
        py.detach(ottla_log::platform::release_freed_memory);
    }

    #[pyfunction]
    fn batch_wakeups<'py>(work: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        ottla_log::wakeups::batched(|| work.call0())
    }

    #[pyfunction]
    fn time_locks() -> (LockTime, LockTime) {
        start_timing()
    }

    #[pyfunction]
    fn build_info(py: Python<'_>) -> PyResult<Bound<'_, PyDict>> {
        let info = PyDict::new(py);
        info.set_item("version", env!("CARGO_PKG_VERSION"))?;
        let profile = match env!("OTTLA_OPT_LEVEL") {
            _ if cfg!(debug_assertions) => "debug",
            "3" => "release",
            _ => "quick",
        };
        info.set_item("profile", profile)?;
        Ok(info)
    }
}
