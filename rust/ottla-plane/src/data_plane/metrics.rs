//! Counters of the data plane.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::DataPlane;
use crate::session::fetch::PartitionResponse;
use crate::session::fetch_session::Fetch;

/// Upper bounds of the latency buckets, in µs. One more bucket counts higher latencies.
pub const LATENCY_BUCKETS_US: [u64; 16] = [
    50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// Counters of one API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiMetrics {
    /// Completed requests, including those with acks=0, which have no response.
    pub requests: u64,
    /// Partition errors plus top-level errors, by error code.
    pub errors: BTreeMap<i16, u64>,
    /// Bytes of request frames.
    pub request_bytes: u64,
    /// Bytes of record batches that were appended (Produce) or returned (Fetch).
    pub record_bytes: u64,
    /// Sum of all latencies, in µs.
    pub latency_sum_us: u64,
    /// Number of responses in each bucket of `LATENCY_BUCKETS_US`.
    pub latency_counts: [u64; LATENCY_BUCKETS_US.len() + 1],
}

impl ApiMetrics {
    /// Counts the error codes of a response. Zero means success, and is not counted.
    pub fn count_errors(&mut self, codes: impl IntoIterator<Item = i16>) {
        for code in codes.into_iter().filter(|code| *code != 0) {
            *self.errors.entry(code).or_default() += 1;
        }
    }

    fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        add_counts(&mut self.errors, &other.errors);
        self.request_bytes += other.request_bytes;
        self.record_bytes += other.record_bytes;
        self.latency_sum_us += other.latency_sum_us;
        for (count, more) in self.latency_counts.iter_mut().zip(other.latency_counts) {
            *count += more;
        }
    }

    /// Records one response.
    pub fn observe(&mut self, request_bytes: usize, latency_us: u64) {
        self.requests += 1;
        self.request_bytes += request_bytes as u64;
        self.latency_sum_us += latency_us;
        let bucket = LATENCY_BUCKETS_US.iter().position(|bound| latency_us <= *bound);
        self.latency_counts[bucket.unwrap_or(LATENCY_BUCKETS_US.len())] += 1;
    }
}

/// Traffic of one topic on this broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicMetrics {
    /// Bytes of the batches that producers appended.
    pub bytes_in: u64,
    /// Records that producers appended.
    pub records_in: u64,
    /// Bytes of the batches sent to consumers.
    pub bytes_out: u64,
    /// Records sent to consumers, as `ReadResult::offset_count` counts them.
    pub records_out: u64,
    /// Bytes of the batches sent to followers.
    pub replication_bytes_out: u64,
}

/// Counters of the whole data plane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Produce counters.
    pub produce: ApiMetrics,
    /// Fetch counters.
    pub fetch: ApiMetrics,
    /// Counters of the offset commits that were served without Python.
    pub offset_commit: ApiMetrics,
    /// Traffic by topic. An entry is created with a topic's first record, and removed when the topic is deleted.
    pub topics: HashMap<Arc<str>, TopicMetrics>,
    /// Requests served from cached responses, by API key.
    pub responded: BTreeMap<i16, u64>,
    /// Fetches that had to wait.
    pub fetches_parked: u64,
    /// Partitions that fetches have read, summed over all fetches. The quiet partitions of a session are not read.
    pub fetch_partition_visits: u64,
    /// Partitions that ticks, ISR checks, retention and the cleaner have examined.
    pub periodic_partition_visits: u64,
    /// Number of times that a connection had to wait because a log directory's write buffer was full.
    pub stalls: u64,
    /// Connections that the broker closed because it rejected the client's input.
    pub rejected_connections: u64,
}

fn add_counts(counts: &mut BTreeMap<i16, u64>, more: &BTreeMap<i16, u64>) {
    for (key, count) in more {
        *counts.entry(*key).or_default() += count;
    }
}

impl Metrics {
    /// Adds the counters of another thread.
    pub fn add(&mut self, other: &Self) {
        let Self {
            produce,
            fetch,
            offset_commit,
            topics,
            responded,
            fetches_parked,
            fetch_partition_visits,
            periodic_partition_visits,
            stalls,
            rejected_connections,
        } = other;
        self.produce.add(produce);
        self.fetch.add(fetch);
        self.offset_commit.add(offset_commit);
        for (topic, more) in topics {
            self.count_topic(topic, |counters| {
                counters.bytes_in += more.bytes_in;
                counters.records_in += more.records_in;
                counters.bytes_out += more.bytes_out;
                counters.records_out += more.records_out;
                counters.replication_bytes_out += more.replication_bytes_out;
            });
        }
        add_counts(&mut self.responded, responded);
        self.fetches_parked += fetches_parked;
        self.fetch_partition_visits += fetch_partition_visits;
        self.periodic_partition_visits += periodic_partition_visits;
        self.stalls += stalls;
        self.rejected_connections += rejected_connections;
    }

    /// Updates the counters of a topic.
    pub(super) fn count_topic(&mut self, topic: &Arc<str>, update: impl FnOnce(&mut TopicMetrics)) {
        update(self.topics.entry(Arc::clone(topic)).or_default());
    }
}

impl DataPlane {
    /// Adds the records of a fetch response to the per-topic counters.
    pub(super) fn count_fetched(&mut self, fetch: &Fetch, read: &[PartitionResponse], replica_id: i32) {
        for ((topic, wanted), response) in fetch.wanted.iter().zip(read) {
            if response.records.is_empty() {
                continue;
            }
            let id = self.table.resolve(topic, wanted.partition).ok();
            let Some(entry) = id.and_then(|id| self.table.get(id)) else {
                continue;
            };
            let bytes = response.records_bytes() as u64;
            self.metrics.count_topic(&entry.topic_partition.topic, |counters| {
                if replica_id >= 0 {
                    counters.replication_bytes_out += bytes;
                } else {
                    counters.bytes_out += bytes;
                    counters.records_out += response.offset_count;
                }
            });
        }
    }
}
