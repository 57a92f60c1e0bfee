//! Text checkpoints of a log directory: a version line, a count line, one row per partition (Kafka: `CheckpointFile`).
//!
//! In `recovery-point-offset-checkpoint`, `log-start-offset-checkpoint`, `replication-offset-checkpoint` and
//! `cleaner-offset-checkpoint`, each row is `topic partition offset`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use ottla_record::types::TopicPartition;

/// The recovery points: the offset below which each log survives a power failure.
pub const RECOVERY_POINT: &str = "recovery-point-offset-checkpoint";
/// The log start offsets, where they differ from the first segment's base offset.
pub const LOG_START_OFFSET: &str = "log-start-offset-checkpoint";
/// The high watermarks.
pub const HIGH_WATERMARK: &str = "replication-offset-checkpoint";
/// The offset up to which each log is compacted.
pub const CLEANER_OFFSET: &str = "cleaner-offset-checkpoint";

const VERSION: &str = "0";

/// The rows of a checkpoint.
pub type OffsetCheckpoint = BTreeMap<TopicPartition, i64>;

/// Encodes a checkpoint as text.
pub fn encode_offsets(rows: &OffsetCheckpoint) -> String {
    let mut text = format!("{VERSION}\n{}\n", rows.len());
    for (topic_partition, offset) in rows {
        writeln!(text, "{} {} {offset}", topic_partition.topic, topic_partition.partition).expect("writes to memory");
    }
    text
}

/// Splits a checkpoint into its rows after checking the version and the count.
///
/// # Errors
/// A message that describes the malformed content.
pub fn decode_rows<'a>(text: &'a str, version: &str) -> Result<Vec<&'a str>, String> {
    let mut lines = text.lines();
    let found = lines.next().unwrap_or_default();
    if found.trim() != version {
        return Err(format!("version is {found:?}, expected {version}"));
    }
    let count = lines.next().unwrap_or_default();
    let expected: usize = count
        .trim()
        .parse()
        .map_err(|_| format!("count is {count:?}, expected a number"))?;
    if !text.ends_with('\n') {
        return Err("the last line is truncated".to_owned());
    }
    let rows: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).collect();
    if rows.len() != expected {
        return Err(format!("{} rows, the count line says {expected}", rows.len()));
    }
    Ok(rows)
}

/// Parses the text of a checkpoint.
///
/// # Errors
/// A message that describes the malformed content.
pub fn decode_offsets(text: &str) -> Result<OffsetCheckpoint, String> {
    decode_rows(text, VERSION)?
        .into_iter()
        .map(|row| {
            let mut fields = row.split_whitespace();
            let parsed = (|| {
                let topic = Arc::from(fields.next()?);
                let partition = fields.next()?.parse().ok()?;
                let offset = fields.next()?.parse().ok()?;
                fields
                    .next()
                    .is_none()
                    .then_some((TopicPartition { topic, partition }, offset))
            })();
            parsed.ok_or_else(|| format!("row {row:?}, expected `topic partition offset`"))
        })
        .collect()
}
