//! Decides which of the oldest segments to delete (Kafka: `UnifiedLog.deleteOldSegments`). This module does no I/O.

use crate::config::LogConfig;

/// A segment as seen by retention. Segments are listed oldest first, and the last one is the active segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetentionSegment {
    /// Base offset of the next segment, or the log end offset for the active segment.
    pub end_offset: i64,
    /// Size of the `.log` file.
    pub size_bytes: u64,
    /// The greatest timestamp, or the modification time if the records have none, in Unix ms. `None` if unknown:
    /// time-based retention then stops at this segment.
    pub newest_ms: Option<i64>,
}

/// Returns how many of the oldest segments to delete. If that includes the active segment, it must be rolled first.
///
/// Records at or above the high watermark and an empty last segment are never deleted. Segments below the log start
/// offset are deleted under any policy. With `delete`, a segment is also deleted if the remaining log still has
/// `retention.bytes`, or if its newest record is older than `retention.ms`.
pub fn count_deletable(
    segments: &[RetentionSegment],
    config: &LogConfig,
    log_start_offset: i64,
    high_watermark: i64,
    wall_ms: i64,
) -> usize {
    let last = segments.len().saturating_sub(1);
    let may_go = |number: usize, segment: &RetentionSegment| {
        segment.end_offset <= high_watermark && (number < last || segment.size_bytes > 0)
    };
    let candidates = || {
        segments
            .iter()
            .enumerate()
            .take_while(|(number, segment)| may_go(*number, segment))
    };
    let below_start = candidates()
        .take_while(|(number, segment)| *number < last && segment.end_offset <= log_start_offset)
        .count();
    if !config.cleanup_policy.delete {
        return below_start;
    }
    let mut count = below_start;
    if let Ok(limit_bytes) = u64::try_from(config.retention_bytes) {
        let total_bytes: u64 = segments[count..].iter().map(|segment| segment.size_bytes).sum();
        let mut excess_bytes = total_bytes.saturating_sub(limit_bytes);
        count += candidates()
            .skip(count)
            .take_while(|(_, segment)| {
                let goes = total_bytes >= limit_bytes && segment.size_bytes <= excess_bytes;
                excess_bytes = excess_bytes.saturating_sub(segment.size_bytes);
                goes
            })
            .count();
    }
    if config.retention_ms >= 0 {
        let is_over = |newest_ms: i64| wall_ms.saturating_sub(newest_ms) > config.retention_ms;
        count += candidates()
            .skip(count)
            .take_while(|(_, segment)| segment.newest_ms.is_some_and(is_over))
            .count();
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CleanupPolicy;

    /// Builds `count` segments of ten offsets and 100 bytes each, one second apart. The last is the active segment.
    fn segments(count: i64) -> Vec<RetentionSegment> {
        (1..=count)
            .map(|number| RetentionSegment {
                end_offset: number * 10,
                size_bytes: 100,
                newest_ms: Some(number * 1000),
            })
            .collect()
    }

    fn config(retention_ms: i64, retention_bytes: i64) -> LogConfig {
        LogConfig {
            retention_ms,
            retention_bytes,
            ..LogConfig::default()
        }
    }

    #[test]
    fn a_segment_is_as_old_as_its_newest_record() {
        let kept_for = |retention_ms, wall_ms| count_deletable(&segments(4), &config(retention_ms, -1), 0, 40, wall_ms);
        assert_eq!(kept_for(5_000, 6_000), 0);
        assert_eq!(kept_for(5_000, 6_001), 1);
        assert_eq!(kept_for(5_000, 8_001), 3);
        assert_eq!(kept_for(5_000, 9_001), 4); // includes the active segment
        assert_eq!(kept_for(-1, i64::MAX), 0);
    }

    #[test]
    fn size_retention_deletes_only_while_the_remaining_log_is_large_enough() {
        let left_with = |retention_bytes| count_deletable(&segments(4), &config(-1, retention_bytes), 0, 40, 0);
        assert_eq!(left_with(400), 0);
        assert_eq!(left_with(301), 0);
        assert_eq!(left_with(300), 1);
        assert_eq!(left_with(50), 3);
        assert_eq!(left_with(0), 4);
    }

    #[test]
    fn nothing_above_the_high_watermark_is_deleted() {
        assert_eq!(count_deletable(&segments(4), &config(0, -1), 0, 29, i64::MAX), 2);
        assert_eq!(count_deletable(&segments(4), &config(-1, 0), 0, 9, i64::MAX), 0);
    }

    #[test]
    fn segments_below_the_log_start_are_deleted_under_every_policy() {
        let cleanup_policy = CleanupPolicy {
            delete: false,
            compact: true,
        };
        let compacted = LogConfig {
            cleanup_policy,
            ..config(0, 0)
        };
        assert_eq!(count_deletable(&segments(4), &compacted, 29, 40, i64::MAX), 2);
        assert_eq!(count_deletable(&segments(4), &compacted, 40, 40, i64::MAX), 3);
        let kept = CleanupPolicy {
            delete: false,
            compact: false,
        };
        assert_eq!(
            count_deletable(
                &segments(4),
                &LogConfig {
                    cleanup_policy: kept,
                    ..config(0, 0)
                },
                0,
                40,
                i64::MAX
            ),
            0
        );
    }

    #[test]
    fn an_empty_active_segment_stays() {
        let mut segments = segments(3);
        segments[2].size_bytes = 0;
        assert_eq!(count_deletable(&segments, &config(0, 0), 0, 30, i64::MAX), 2);
    }

    #[test]
    fn time_retention_stops_at_a_segment_of_unknown_age() {
        let mut segments = segments(3);
        segments[1].newest_ms = None;
        assert_eq!(count_deletable(&segments, &config(0, -1), 0, 30, i64::MAX), 1);
    }
}
