//! Converts the data plane's counters for Python (`DataPlaneMetrics`).

use ottla_io::Plane;
use ottla_plane::data_plane::metrics::{ApiMetrics, LATENCY_BUCKETS_US, Metrics};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::locked::{everywhere, locked};

/// Returns all counters since startup.
pub fn as_dict<'py>(py: Python<'py>, plane: &Plane) -> PyResult<Bound<'py, PyDict>> {
    let (mut metrics, mut sessions) = (Metrics::default(), 0);
    everywhere(py, plane, |all| {
        metrics.add(all.core.metrics());
        sessions += all.core.session_count() as u64;
    });
    let counts = locked(py, plane, |all| {
        let fetch_sessions = all.core.fetch_sessions();
        [
            ("fetch_sessions", fetch_sessions.len() as u64),
            ("fetch_session_partitions", fetch_sessions.partition_count() as u64),
            ("fetch_session_evictions", fetch_sessions.evictions()),
            ("sessions", sessions),
        ]
    });
    let all = PyDict::new(py);
    for (name, count) in counts {
        all.set_item(name, count)?;
    }
    all.set_item("produce", api_metrics(py, &metrics.produce)?)?;
    all.set_item("fetch", api_metrics(py, &metrics.fetch)?)?;
    all.set_item("offset_commit", api_metrics(py, &metrics.offset_commit)?)?;
    let topics = PyDict::new(py);
    for (name, topic) in &metrics.topics {
        let counters = [
            topic.bytes_in,
            topic.records_in,
            topic.bytes_out,
            topic.records_out,
            topic.replication_bytes_out,
        ];
        topics.set_item(&**name, counters.to_vec())?;
    }
    all.set_item("topics", topics)?;
    all.set_item("responded", metrics.responded)?;
    all.set_item("fetches_parked", metrics.fetches_parked)?;
    all.set_item("fetch_partition_visits", metrics.fetch_partition_visits)?;
    all.set_item("periodic_partition_visits", metrics.periodic_partition_visits)?;
    all.set_item("stalls", metrics.stalls)?;
    all.set_item("rejected_connections", metrics.rejected_connections)?;
    all.set_item("latency_buckets_us", LATENCY_BUCKETS_US.to_vec())?;
    Ok(all)
}

fn api_metrics<'py>(py: Python<'py>, metrics: &ApiMetrics) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    dict.set_item("requests", metrics.requests)?;
    dict.set_item("errors", metrics.errors.values().sum::<u64>())?;
    dict.set_item("error_codes", &metrics.errors)?;
    dict.set_item("request_bytes", metrics.request_bytes)?;
    dict.set_item("record_bytes", metrics.record_bytes)?;
    dict.set_item("latency_sum_us", metrics.latency_sum_us)?;
    dict.set_item("latency_counts", metrics.latency_counts.to_vec())?;
    Ok(dict)
}
