//! Record timestamps on a broker whose clock a test has advanced.
//!
//! Producers stamp records with the machine's clock. A broker that is 50 minutes ahead would take each new record for
//! 50 minutes old, in retention, compaction and timestamp validation. So it translates those timestamps to its own
//! clock, whatever the client. A broker whose clock was never advanced stores every timestamp as it was sent.

use std::sync::Arc;

use bytes::BytesMut;

use crate::batch::TimestampType;
use crate::compression::Compression;
use crate::validate::{ProduceRejection, ValidateContext, ValidatedBatch, rebuild, validate_produce};

/// A timestamp of at most this age counts as a reading of the machine's clock. Records wait in producers for less.
const READING_AGE_MS_MAX: i64 = 10_000;
/// The broker reads its clock once per iteration, so a record in that iteration may be younger by this much.
const READING_LEAD_MS_MAX: i64 = 500;

/// How the broker's clock has moved against the machine's. Oldest first: the Unix ms on the machine's clock at which an
/// advance took effect, and how far the broker has been ahead from then on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockShift(pub Arc<[(i64, i64)]>);

impl ClockShift {
    /// How far the broker's clock was ahead when the machine's showed `machine_ms`; `i64::MAX` stands for now.
    pub fn ahead_ms(&self, machine_ms: i64) -> i64 {
        let advances = &self.0[..self.0.partition_point(|(since_ms, _)| *since_ms <= machine_ms)];
        advances.last().map_or(0, |(_, ahead_ms)| *ahead_ms)
    }

    /// As [`validate_produce`], and replaces each recent reading of the machine's clock by the broker's time then.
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
