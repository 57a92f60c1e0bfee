//! The clocks that Produce and Fetch are served by: the machine's, or an owner's.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ottla_plane::data_plane::Now;

/// Where the time comes from.
#[derive(Debug, Clone, Copy)]
pub enum Clock {
    /// An owner says it with every step.
    Told {
        /// Monotonic.
        now_ms: i64,
        /// Unix time.
        wall_ms: i64,
    },
    /// The machine's, monotonic from a moment on that the owner named in his own clock.
    Running {
        /// That moment.
        started: Instant,
        /// The same on the owner's monotonic clock.
        started_ns: i64,
        /// What a test has added.
        ahead_ms: i64,
    },
}

impl Clock {
    /// Be so far ahead of the machine.
    pub fn set_ahead(&mut self, lead_ms: i64) {
        if let Self::Running { ahead_ms, .. } = self {
            *ahead_ms = lead_ms;
        }
    }

    /// `stopwatch` began some time ago.
    pub fn now(&self, stopwatch: Instant) -> Now {
        let (now_ms, wall_ms) = match *self {
            Self::Told { now_ms, wall_ms } => (now_ms, wall_ms),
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
