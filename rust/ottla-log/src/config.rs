//! The topic configuration that storage uses, with Kafka's keys and defaults.

use crate::error::{Error, Result};

/// Kafka's `cleanup.policy`. With neither flag set, records are kept forever (since Kafka 4.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CleanupPolicy {
    /// Segments older than `retention.ms` or beyond `retention.bytes` are deleted.
    pub delete: bool,
    /// Only the last record of each key is kept.
    pub compact: bool,
}

/// How a topic uses an object store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::struct_excessive_bools)] // independent settings
pub struct RemoteConfig {
    /// `remote.storage.enable`.
    pub is_tiered: bool,
    /// `diskless.enable`.
    pub is_diskless: bool,
    /// `ottla.remote.keeps.local`, which the broker sets if the bucket is only a backup of what the disks have.
    pub keeps_local: bool,
    /// `remote.log.copy.disable`.
    pub is_copy_disabled: bool,
    /// `ottla.tiering.epoch`. What the bucket holds of an earlier epoch is void.
    pub tiering_epoch: i32,
    /// `ottla.remote.awaits.bucket`, which the broker sets for those topics if diskless records may depend on them: the
    /// leader's high watermark waits for their backup.
    pub awaits_bucket: bool,
    /// `local.retention.ms`; -2 means `retention.ms`.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`; -2 means `retention.bytes`.
    pub local_retention_bytes: i64,
}

impl RemoteConfig {
    /// Returns whether the topic is tiered or diskless.
    pub fn is_enabled(self) -> bool {
        self.is_tiered || self.is_diskless
    }
}

/// How a topic relates to the topic of another cluster that it was copied from. The controller sets both values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MirrorConfig {
    /// `ottla.mirror.base.epoch`: the first local leader epoch. It is 0 unless the topic is a copy.
    pub base_epoch: i32,
    /// `ottla.mirror.promoted.epoch`: the first leader epoch in which the copy is writable.
    pub promoted_epoch: Option<i32>,
}

/// Which appends the high watermark passes only once they are synced. By default none, as in Kafka: the broker always
/// sets both values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncConfig {
    /// `ottla.sync.enable`: all appends.
    pub is_enabled: bool,
    /// `ottla.sync.transactions`, which the broker sets if the transaction state is synced: transactional batches and
    /// markers.
    pub covers_transactions: bool,
}

impl SyncConfig {
    /// Returns whether any append may need a sync.
    pub fn covers_any(self) -> bool {
        self.is_enabled || self.covers_transactions
    }
}

/// The log settings of a topic. Defaults are Kafka's.
#[derive(Clone, PartialEq, Debug)]
pub struct LogConfig {
    /// `segment.bytes`.
    pub segment_bytes: u32,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// `segment.jitter.ms`.
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`: maximum size of an offset index file.
    pub segment_index_bytes: u32,
    /// `index.interval.bytes`.
    pub index_interval_bytes: u32,
    /// `flush.messages`; 1 makes every append wait for the disk.
    pub flush_messages: i64,
    /// `flush.ms`.
    pub flush_ms: i64,
    /// The appends that must be synced before they are committed.
    pub sync: SyncConfig,
    /// `retention.ms`; -1 means no limit.
    pub retention_ms: i64,
    /// `retention.bytes`; -1 means no limit.
    pub retention_bytes: i64,
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `delete.retention.ms`: how long tombstones and transaction markers are retained after they are first compacted.
    pub delete_retention_ms: i64,
    /// `min.compaction.lag.ms`.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_compaction_lag_ms: i64,
    /// `min.cleanable.dirty.ratio`.
    pub min_cleanable_dirty_ratio: f64,
    /// `file.delete.delay.ms`.
    pub file_delete_delay_ms: i64,
    /// `min.insync.replicas`.
    pub min_insync_replicas: i32,
    /// The broker's `producer.id.expiration.ms`.
    pub producer_id_expiration_ms: i64,
    /// The broker's `producer.id.expiration.check.interval.ms`.
    pub producer_id_expiration_check_interval_ms: i64,
    /// Whether the topic is a job queue or its delay topic, whose retention is limited by unfinished jobs.
    pub is_queue: bool,
    /// The settings of tiered and diskless topics.
    pub remote: RemoteConfig,
    /// The settings of a copy.
    pub mirror: MirrorConfig,
}

impl Default for LogConfig {
    fn default() -> Self {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * DAY_MS,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            sync: SyncConfig::default(),
            retention_ms: 7 * DAY_MS,
            retention_bytes: -1,
            cleanup_policy: CleanupPolicy {
                delete: true,
                compact: false,
            },
            delete_retention_ms: DAY_MS,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            min_cleanable_dirty_ratio: 0.5,
            file_delete_delay_ms: 60_000,
            min_insync_replicas: 1,
            producer_id_expiration_ms: DAY_MS,
            producer_id_expiration_check_interval_ms: 10 * 60 * 1000,
            is_queue: false,
            remote: RemoteConfig {
                is_tiered: false,
                is_diskless: false,
                keeps_local: false,
                is_copy_disabled: false,
                tiering_epoch: 0,
                awaits_bucket: false,
                local_retention_ms: -2,
                local_retention_bytes: -2,
            },
            mirror: MirrorConfig::default(),
        }
    }
}

impl LogConfig {
    /// Sets one key from its string value. Returns `false`, and ignores the key, if storage does not use it.
    ///
    /// # Errors
    /// `InvalidConfig` if the value cannot be parsed. Ranges are validated by the controller.
    pub fn set(&mut self, key: &str, value: &str) -> Result<bool> {
        fn parse<T: std::str::FromStr>(key: &str, value: &str, what: &str) -> Result<T> {
            value.trim().parse().map_err(|_| Error::InvalidConfig {
                key: key.to_owned(),
                value: value.to_owned(),
                reason: format!("expected {what}"),
            })
        }
        match key {
            "segment.bytes" => self.segment_bytes = parse(key, value, "a number of bytes")?,
            "segment.ms" => self.segment_ms = parse(key, value, "milliseconds")?,
            "segment.jitter.ms" => self.segment_jitter_ms = parse(key, value, "milliseconds")?,
            "segment.index.bytes" => self.segment_index_bytes = parse(key, value, "a number of bytes")?,
            "index.interval.bytes" => self.index_interval_bytes = parse(key, value, "a number of bytes")?,
            "flush.messages" => self.flush_messages = parse(key, value, "a number of messages")?,
            "flush.ms" => self.flush_ms = parse(key, value, "milliseconds")?,
            "ottla.sync.enable" => self.sync.is_enabled = parse(key, value, "true or false")?,
            "ottla.sync.transactions" => self.sync.covers_transactions = parse(key, value, "true or false")?,
            "retention.ms" => self.retention_ms = parse(key, value, "milliseconds or -1")?,
            "retention.bytes" => self.retention_bytes = parse(key, value, "a number of bytes or -1")?,
            "cleanup.policy" => {
                let mut policy = CleanupPolicy {
                    delete: false,
                    compact: false,
                };
                for word in value.split(',').map(str::trim).filter(|word| !word.is_empty()) {
                    match word {
                        "delete" => policy.delete = true,
                        "compact" => policy.compact = true,
                        _ => return parse::<bool>(key, value, "a list of `delete` and `compact`"),
                    }
                }
                self.cleanup_policy = policy;
            }
            "delete.retention.ms" => self.delete_retention_ms = parse(key, value, "milliseconds")?,
            "min.compaction.lag.ms" => self.min_compaction_lag_ms = parse(key, value, "milliseconds")?,
            "max.compaction.lag.ms" => self.max_compaction_lag_ms = parse(key, value, "milliseconds")?,
            "min.cleanable.dirty.ratio" => self.min_cleanable_dirty_ratio = parse(key, value, "a fraction")?,
            "file.delete.delay.ms" => self.file_delete_delay_ms = parse(key, value, "milliseconds")?,
            "min.insync.replicas" => self.min_insync_replicas = parse(key, value, "a number of replicas")?,
            "producer.id.expiration.ms" => self.producer_id_expiration_ms = parse(key, value, "milliseconds")?,
            "producer.id.expiration.check.interval.ms" => {
                self.producer_id_expiration_check_interval_ms = parse(key, value, "milliseconds")?;
            }
            "ottla.is.queue" => self.is_queue = parse(key, value, "true or false")?,
            "remote.storage.enable" => self.remote.is_tiered = parse(key, value, "true or false")?,
            "diskless.enable" => self.remote.is_diskless = parse(key, value, "true or false")?,
            "ottla.remote.awaits.bucket" => self.remote.awaits_bucket = parse(key, value, "true or false")?,
            "ottla.remote.keeps.local" => self.remote.keeps_local = parse(key, value, "true or false")?,
            "remote.log.copy.disable" => self.remote.is_copy_disabled = parse(key, value, "true or false")?,
            "ottla.tiering.epoch" => self.remote.tiering_epoch = parse(key, value, "a number")?,
            "local.retention.ms" => self.remote.local_retention_ms = parse(key, value, "milliseconds")?,
            "local.retention.bytes" => self.remote.local_retention_bytes = parse(key, value, "a number of bytes")?,
            "ottla.mirror.base.epoch" => self.mirror.base_epoch = parse(key, value, "a number")?,
            "ottla.mirror.promoted.epoch" => self.mirror.promoted_epoch = Some(parse(key, value, "a number")?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}
