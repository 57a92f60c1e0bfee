//! Record timestamps on a broker whose clock a test has advanced.
//!
//! Producers stamp records with the host's clock. A broker that is 50 minutes ahead would treat each new record as 50
//! minutes old in retention, compaction and timestamp validation. It therefore translates those timestamps to its own
//! clock, for every client. A broker whose clock was never advanced stores timestamps unchanged.

use std::sync::Arc;

use bytes::BytesMut;

use crate::batch::TimestampType;
use crate::compression::Compression;
use crate::validate::{ProduceRejection, ValidateContext, ValidatedBatch, rebuild, validate_produce};

/// A record timestamp up to this old is assumed to come from the host's clock, and is translated. Older ones are left
/// unchanged. The limit exceeds the time that producers buffer records.
const READING_AGE_MS_MAX: i64 = 10_000;
/// A record timestamp up to this far in the future is also translated, because the broker reads its clock only once per
/// event loop iteration.
const READING_LEAD_MS_MAX: i64 = 500;

/// The times at which a test advanced the broker's clock, oldest first. Each entry is the host time of the change, in
/// Unix ms, and how far the broker's clock is ahead of the host's from then on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockShift(pub Arc<[(i64, i64)]>);

impl ClockShift {
    /// Returns how far the broker's clock was ahead of the host's at host time `machine_ms`. Pass `i64::MAX` for the
    /// current difference.
    pub fn ahead_ms(&self, machine_ms: i64) -> i64 {
        let advances = &self.0[..self.0.partition_point(|(since_ms, _)| *since_ms <= machine_ms)];
        advances.last().map_or(0, |(_, ahead_ms)| *ahead_ms)
    }

    /// Like [`validate_produce`], but also translates recent host timestamps to the broker's clock.
    ///
    /// # Errors
    /// The rejection to respond with.
    pub fn validate(&self, records: BytesMut, context: &ValidateContext) -> Result<ValidatedBatch, ProduceRejection> {
        if context.timestamp_type == TimestampType::LogAppendTime {
            return validate_produce(records, context);
        }
        let of_any_age = ValidateContext {
            timestamp_before_max_ms: i64::MAX,
            ..*context
        };
        let valid = validate_produce(records, &of_any_age)?;
        let batch = valid.view();
        let compression = Compression {
            codec: batch.codec()?,
            level: None,
        };
        let machine_ms = context.wall_ms - self.ahead_ms(i64::MAX);
        let readings = machine_ms - READING_AGE_MS_MAX..=machine_ms + READING_LEAD_MS_MAX;
        let shifted = rebuild(&batch, compression, context, |timestamp_ms| {
            if readings.contains(&timestamp_ms) {
                timestamp_ms + self.ahead_ms(timestamp_ms)
            } else {
                timestamp_ms
            }
        })?;
        validate_produce(BytesMut::from(&shifted[..]), context)
    }
}
