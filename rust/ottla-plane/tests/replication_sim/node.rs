//! One broker: a data plane on a simulated disk, and its fetchers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ottla_log::config::{LogConfig, SyncConfig};
use ottla_log::log_dir::{LogDir, LogDirMeta, LogDirOptions, PartitionId};
use ottla_log::sim_fs::SimFs;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::data_plane::validation::Validator;
use ottla_plane::data_plane::{DataPlane, Now, Options, SessionId};
use ottla_plane::partition::{FollowerRole, LeaderRole, Partition, PartitionOptions};
use ottla_plane::replication::{Fetcher, FetcherOptions};
use ottla_plane::session::output::Chunk;
use ottla_record::types::{TopicId, TopicPartition};

use crate::controller::{MIN_IN_SYNC, Registration};

pub const WALL_MS: i64 = 1_700_000_000_000;
pub const LAG_MS: i64 = 400;
pub const TOPIC: &str = "a";

pub struct Node {
    pub id: i32,
    pub plane: DataPlane,
    pub dir: Arc<LogDir>,
    pub partitions: Vec<PartitionId>,
    pub fetchers: BTreeMap<i32, Fetcher>,
    /// Number of controller changes that the broker has applied.
    pub known_changes: usize,
}

pub fn now(now_ms: i64) -> Now {
    Now {
        now_ms,
        wall_ms: WALL_MS + now_ms,
        stopwatch_us: now_ms as u64 * 1000,
    }
}

impl Node {
    pub fn start(id: i32, fs: &SimFs, partition_count: usize) -> Self {
        let dir = LogDir::open(&LogDirOptions {
            fs: Arc::new(fs.clone()),
            path: Path::new("/log").to_owned(),
            meta: LogDirMeta {
                cluster_id: "c".to_owned(),
                node_id: id,
                directory_id: format!("AAAAAAAAAAAAAAAAAAAAA{id}"),
            },
            waker: Arc::new(|| {}),
            threads: false,
            open_files_max: 8,
            index_cache_bytes: 1 << 16,
            reserved_bytes: 0,
        })
        .expect("a disk that works");
        let options = Options {
            broker_id: id,
            replica_lag_time_max_ms: LAG_MS,
            ..Options::default()
        };
        let validator = Validator::new(0, Arc::new(|| {})).expect("no threads");
        let mut plane = DataPlane::new(options, vec![Arc::clone(&dir)], validator);
        let partitions = (0..partition_count)
            .map(|index| {
                let id = plane.next_partition_id();
                let config = LogConfig {
                    segment_bytes: 2_000,
                    min_insync_replicas: MIN_IN_SYNC as i32,
                    sync: SyncConfig {
                        is_enabled: index % 2 == 1,
                        covers_transactions: true,
                    },
                    ..LogConfig::default()
                };
                let options = PartitionOptions {
                    id,
                    topic_partition: TopicPartition {
                        topic: TOPIC.into(),
                        partition: index as i32,
                    },
                    topic_id: TopicId([7; 16]),
                    config,
                };
                let partition = Partition::open(&dir, options, WALL_MS).expect("a log that can be recovered");
                plane.serve(partition, 0, ProduceRules::default());
                id
            })
            .collect();
        Self {
            id,
            plane,
            dir,
            partitions,
            fetchers: BTreeMap::new(),
            known_changes: 0,
        }
    }

    pub fn partition(&self, index: usize) -> &Arc<Partition> {
        &self.plane.entry(self.partitions[index]).expect("served").partition
    }

    /// Applies the role that the metadata assigns.
    pub fn assume_role(&mut self, index: usize, registration: &Registration, now_ms: i64) {
        let id = self.partitions[index];
        if registration.leader == self.id {
            let role = LeaderRole {
                leader_epoch: registration.leader_epoch,
                partition_epoch: registration.partition_epoch,
                replicas: &registration.replicas,
                isr: &registration.isr,
            };
            self.plane.lead(id, role, now(now_ms)).expect("changes come in order");
            return;
        }
        let role = FollowerRole {
            leader_id: registration.leader,
            leader_epoch: registration.leader_epoch,
            partition_epoch: registration.partition_epoch,
        };
        self.plane.follow(id, role, now(now_ms)).expect("changes come in order");
        if registration.leader >= 0 {
            let partition = Arc::clone(self.partition(index));
            let options = FetcherOptions {
                node_id: self.id,
                max_wait_ms: 50,
                partition_max_bytes: 600,
                backoff_ms: 100,
                ..FetcherOptions::default()
            };
            let fetcher = self.fetchers.entry(registration.leader);
            let fetcher = fetcher.or_insert_with(|| Fetcher::new(options));
            fetcher.follow(partition, registration.leader_epoch);
        }
    }

    /// Handles received requests, completions and deadlines.
    pub fn work(&mut self, now_ms: i64) {
        loop {
            let touched = self.plane.poll(now(now_ms));
            for session_id in &touched {
                self.advance(*session_id, now_ms);
            }
            if touched.is_empty() && !self.plane.validator().step() {
                return;
            }
        }
    }

    pub fn advance(&mut self, session_id: SessionId, now_ms: i64) {
        let mut owed = Vec::new();
        while !self.plane.advance(session_id, 3, now(now_ms), &mut owed) {}
        assert!(owed.is_empty());
    }

    /// Drains a session's output.
    pub fn take(&mut self, session_id: SessionId) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Some(session) = self.plane.session(session_id) else {
            return bytes;
        };
        let mut is_broken = false;
        for (chunk, sent) in session.output().pending() {
            match chunk {
                Chunk::Bytes(chunk) => bytes.extend_from_slice(&chunk[sent..]),
                Chunk::File(slice) => {
                    let start = bytes.len();
                    bytes.resize(start + slice.len - sent, 0);
                    // If the segment was truncated in the meantime, the connection breaks.
                    let read = slice
                        .file
                        .read_exact_at(&mut bytes[start..], slice.position + sent as u64);
                    is_broken |= read.is_err();
                }
            }
        }
        if is_broken {
            session.abort("a segment changed".to_owned());
            return Vec::new();
        }
        session.output().sent(bytes.len());
        bytes
    }
}
