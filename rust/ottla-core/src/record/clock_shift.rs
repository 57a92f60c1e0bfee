//! Record timestamps on a broker whose clock a test has advanced.
//!
//! Producers stamp records with the machine's clock. A broker that is 50 minutes ahead would take each new record for
//! 50 minutes old, in retention, compaction and timestamp validation. So it translates those timestamps to its own
//! clock, whatever the client. A broker whose clock was never advanced stores every timestamp as it was sent.

use bytes::BytesMut;

use super::batch::TimestampType;
use super::validate::{ProduceRejection, ValidateContext, ValidatedBatch, rebuild, validate_produce};
use crate::compression::Compression;

/// The broker reads its clock once per iteration, so a record in that iteration may be slightly younger.
const CLOCK_READING_AGE_MS_MAX: i64 = 500;

/// How the broker's clock differs from the machine's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockShift {
    /// How far the broker's clock is ahead.
    pub ahead_ms: i64,
    /// When it was last advanced, in Unix ms on the machine's clock.
    pub since_ms: i64,
}

impl ClockShift {
    /// As [`validate_produce`], and shifts each timestamp that the machine's clock has shown since the last advance.
    ///
    /// # Errors
    /// The rejection to respond with.
    pub fn validate(self, records: BytesMut, context: &ValidateContext) -> Result<ValidatedBatch, ProduceRejection> {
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
        let readings = self.since_ms..=context.wall_ms - self.ahead_ms + CLOCK_READING_AGE_MS_MAX;
        let shifted = rebuild(&batch, compression, context, |timestamp_ms| {
            if readings.contains(&timestamp_ms) {
                timestamp_ms + self.ahead_ms
            } else {
                timestamp_ms
            }
        })?;
        validate_produce(BytesMut::from(&shifted[..]), context)
    }
}
