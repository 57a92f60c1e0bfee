//! A topic's validation rules for produced records, with Kafka's configuration keys and defaults.

use ottla_log::error::{Error, Result};
use ottla_record::batch::TimestampType;
use ottla_record::compression::{Codec, Compression};
use ottla_record::validate::{Origin, TopicCompression, ValidateContext};

/// The size limit for a decompressed batch is at least this large, even if `max.message.bytes` is very small.
const EXPANSION_BYTES_MIN: usize = 64 * 1024 * 1024;
/// The decompressed size limit as a multiple of `max.message.bytes`.
const EXPANSION_FACTOR: usize = 64;

/// The topic settings that affect the validation of produced batches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProduceRules {
    /// `compression.type`; `None` keeps the producer's codec.
    codec: Option<Codec>,
    gzip_level: i32,
    lz4_level: i32,
    zstd_level: i32,
    timestamp_type: TimestampType,
    timestamp_before_max_ms: i64,
    timestamp_after_max_ms: i64,
    max_message_bytes: usize,
    max_decompressed_message_bytes: i32,
    compacted: bool,
    /// Whether the topic is a job queue or its delay topic, whose size Python limits.
    pub(super) is_queue: bool,
}

impl Default for ProduceRules {
    fn default() -> Self {
        Self {
            codec: None,
            gzip_level: -1,
            lz4_level: 9,
            zstd_level: 3,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 60 * 60 * 1000,
            max_message_bytes: 1_048_588,
            max_decompressed_message_bytes: i32::MAX,
            compacted: false,
            is_queue: false,
        }
    }
}

impl ProduceRules {
    /// Applies one topic setting, given as text. Returns `false` if the key is not one of these rules.
    ///
    /// # Errors
    /// `InvalidConfig` if the value cannot be parsed. The controller validates ranges.
    pub fn set(&mut self, key: &str, value: &str) -> Result<bool> {
        let value = value.trim();
        let reject = |expected: &str| Error::InvalidConfig {
            key: key.to_owned(),
            value: value.to_owned(),
            reason: format!("expected {expected}"),
        };
        let number = || value.parse::<i64>().map_err(|_| reject("a number"));
        let level = || value.parse::<i32>().map_err(|_| reject("a compression level"));
        match key {
            "compression.type" => {
                self.codec = match value {
                    "producer" => None,
                    "uncompressed" => Some(Codec::None),
                    name => {
                        Some(Codec::from_name(name).ok_or_else(|| reject("a codec, `uncompressed` or `producer`"))?)
                    }
                }
            }
            "compression.gzip.level" => self.gzip_level = level()?,
            "compression.lz4.level" => self.lz4_level = level()?,
            "compression.zstd.level" => self.zstd_level = level()?,
            "message.timestamp.type" => {
                self.timestamp_type = match value {
                    "CreateTime" => TimestampType::CreateTime,
                    "LogAppendTime" => TimestampType::LogAppendTime,
                    _ => return Err(reject("`CreateTime` or `LogAppendTime`")),
                }
            }
            "message.timestamp.before.max.ms" => self.timestamp_before_max_ms = number()?,
            "message.timestamp.after.max.ms" => self.timestamp_after_max_ms = number()?,
            "max.message.bytes" => {
                self.max_message_bytes = usize::try_from(number()?).map_err(|_| reject("a number of bytes"))?;
            }
            "max.decompressed.message.bytes" => {
                self.max_decompressed_message_bytes = value.parse().map_err(|_| reject("a number of bytes"))?;
            }
            "cleanup.policy" => self.compacted = value.split(',').any(|word| word.trim() == "compact"),
            "ottla.is.queue" => self.is_queue = value == "true",
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn compression(&self) -> TopicCompression {
        let Some(codec) = self.codec else {
            return TopicCompression::Producer;
        };
        let level = match codec {
            Codec::Gzip => Some(self.gzip_level),
            Codec::Lz4 => Some(self.lz4_level),
            Codec::Zstd => Some(self.zstd_level),
            Codec::None | Codec::Snappy => None,
        };
        TopicCompression::Fixed(Compression { codec, level })
    }

    /// Returns whether a batch with this codec must be recompressed.
    pub fn recompresses(&self, codec: Codec) -> bool {
        self.codec.is_some_and(|wanted| wanted != codec)
    }

    /// Returns the context for validating one batch.
    pub fn context(&self, origin: Origin, produce_version: i16, wall_ms: i64) -> ValidateContext {
        ValidateContext {
            origin,
            produce_version,
            wall_ms,
            compacted: self.compacted,
            compression: self.compression(),
            timestamp_type: self.timestamp_type,
            timestamp_before_max_ms: self.timestamp_before_max_ms,
            timestamp_after_max_ms: self.timestamp_after_max_ms,
            max_message_bytes: self.max_message_bytes,
            max_decompressed_message_bytes: self.max_decompressed_message_bytes,
            expansion_limit_bytes: self
                .max_message_bytes
                .saturating_mul(EXPANSION_FACTOR)
                .max(EXPANSION_BYTES_MIN),
        }
    }
}
