//! The clocks used to serve Produce and Fetch: the system's, or values supplied by the caller.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ottla_plane::data_plane::Now;

/// The time source.
#[derive(Debug, Clone, Copy)]
pub enum Clock {
    /// The caller supplies the time with every step.
    Manual {
        /// Monotonic time.
        now_ms: i64,
        /// Unix time.
        wall_ms: i64,
    },
    /// The system clocks, with monotonic time aligned to the caller's monotonic clock.
    Running {
        /// The reference instant.
        started: Instant,
        /// The reference instant on the caller's monotonic clock.
        started_ns: i64,
        /// How far this clock runs ahead of the system's. Only tests set it.
        ahead_ms: i64,
    },
}

impl Clock {
    /// Sets how far this clock runs ahead of the system's.
    pub fn set_ahead(&mut self, lead_ms: i64) {
        if let Self::Running { ahead_ms, .. } = self {
            *ahead_ms = lead_ms;
        }
    }

    /// Returns the current time. `stopwatch` is the earlier instant from which `stopwatch_us` is measured.
    pub fn now(&self, stopwatch: Instant) -> Now {
        let (now_ms, wall_ms) = match *self {
            Self::Manual { now_ms, wall_ms } => (now_ms, wall_ms),
            Self::Running {
                started,
                started_ns,
                ahead_ms,
            } => {
                let now_ns = started_ns + started.elapsed().as_nanos() as i64;
                let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                (now_ns / 1_000_000 + ahead_ms, wall.as_millis() as i64 + ahead_ms)
            }
        };
        Now {
            now_ms,
            wall_ms,
            stopwatch_us: stopwatch.elapsed().as_micros() as u64,
        }
    }
}
