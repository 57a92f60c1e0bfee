//! Byte-rate quotas: produced and fetched bytes are metered, and a client that exceeds its quota is throttled.
//!
//! Python resolves which quota applies to a client, and which clients share that quota. The data plane queries Python
//! (with the same mechanism as for permissions) on a connection's first request, when the client id changes, and when a
//! quota changes. A request that exceeds a quota is still served. Its response carries the throttle time, and the
//! connection is muted for that time (KIP-219). `ottla.broker.security.core.quotas` applies the same metering to the
//! requests that Python handles.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;

use super::{DataPlane, Now, SessionId};
use crate::session::quota::{Charged, QuotaId};

/// A response slot id that no request uses. In the deadline queue, it marks the time to unmute a connection.
const NO_SLOT: u64 = 0;

#[derive(Debug)]
struct Meter {
    bytes_per_second: f64,
    /// (start time in ms, byte count) of each sampling window that had traffic.
    windows: VecDeque<(i64, f64)>,
    total: f64,
}

/// The meters of all active quotas. A clone shares the meters.
#[derive(Debug, Clone)]
pub struct Quotas {
    /// Increases with each change of the quota configuration; 0 if quotas are disabled.
    generation: u64,
    meters: Arc<Mutex<HashMap<QuotaId, Meter>>>,
    windows_max: usize,
    window_ms: i64,
}

impl Default for Quotas {
    fn default() -> Self {
        Self {
            generation: 0,
            meters: Arc::default(),
            windows_max: 11,
            window_ms: 1000,
        }
    }
}

impl Quotas {
    /// Records `bytes` and returns the throttle time in ms.
    fn count(&self, id: QuotaId, bytes: usize, now_ms: i64) -> i64 {
        if id == 0 {
            return 0;
        }
        let mut meters = lock(&self.meters);
        let Some(meter) = meters.get_mut(&id) else {
            return 0;
        };
        let all_ms = self.window_ms * self.windows_max as i64;
        while let Some((began_ms, counted)) = meter.windows.front().copied()
            && now_ms - began_ms >= all_ms
        {
            meter.total -= counted;
            meter.windows.pop_front();
        }
        let window_ms = self.window_ms;
        if meter
            .windows
            .back()
            .is_none_or(|(began_ms, _)| now_ms - began_ms >= window_ms)
        {
            meter.windows.push_back((now_ms, 0.0));
        }
        if let Some((_, counted)) = meter.windows.back_mut() {
            *counted += bytes as f64;
        }
        meter.total += bytes as f64;
        let since_ms = meter.windows.front().map_or(0, |(began_ms, _)| now_ms - began_ms);
        let span_ms = since_ms.max(all_ms - self.window_ms) as f64;
        let excess = meter.total * 1000.0 / span_ms - meter.bytes_per_second;
        if excess <= 0.0 {
            return 0;
        }
        ((excess / meter.bytes_per_second * span_ms).round() as i64).max(1)
    }
}

impl DataPlane {
    /// Replaces the quotas, given in bytes per second. Quotas that remain keep their recorded usage.
    ///
    /// Rates are measured over `windows_max` windows of `window_ms` (`quota.window.num`, `quota.window.size.seconds`).
    pub fn set_quotas(&mut self, quotas: &[(QuotaId, f64)], is_on: bool, windows_max: usize, window_ms: i64) {
        let mut meters = lock(&self.quotas.meters);
        let kept: HashSet<QuotaId> = quotas.iter().map(|(id, _)| *id).collect();
        meters.retain(|id, _| kept.contains(id));
        for (id, bytes_per_second) in quotas {
            let meter = meters.entry(*id).or_insert_with(|| Meter {
                bytes_per_second: 0.0,
                windows: VecDeque::new(),
                total: 0.0,
            });
            meter.bytes_per_second = *bytes_per_second;
        }
        drop(meters);
        self.quotas = Quotas {
            generation: if is_on { self.quota_generations + 1 } else { 0 },
            meters: Arc::clone(&self.quotas.meters),
            windows_max: windows_max.max(2),
            window_ms: window_ms.max(1),
        };
        self.quota_generations += 1;
    }

    /// Creates the meter for a quota, unless the meter already exists.
    pub fn add_quota(&mut self, id: QuotaId, bytes_per_second: f64) {
        lock(&self.quotas.meters).entry(id).or_insert_with(|| Meter {
            bytes_per_second,
            windows: VecDeque::new(),
            total: 0.0,
        });
    }

    /// Sets the quotas that a connection's produced and fetched bytes are charged to; 0 means no quota.
    pub fn charge_to(&mut self, session_id: SessionId, produced: QuotaId, fetched: QuotaId) {
        let generation = self.quotas.generation;
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.charged = Charged {
                generation,
                produced,
                fetched,
                time: 0,
                ..session.charged
            };
        }
    }

    /// Sets the quota, in µs per second, that a connection's I/O thread time is charged to. Call it after `charge_to`.
    pub fn charge_time_to(&mut self, session_id: SessionId, time: QuotaId) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.charged.time = time;
        }
    }

    /// Returns whether any client has a quota.
    pub fn has_quotas(&self) -> bool {
        self.quotas.generation != 0
    }

    /// Records I/O thread time spent on a connection, for its request-time quota.
    pub fn on_worked(&mut self, session_id: SessionId, worked_us: usize) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && session.charged.time != 0
        {
            session.charged.worked_us = session.charged.worked_us.saturating_add(worked_us);
        }
    }

    /// Records request processing time and returns the throttle time in ms. As in Kafka, the throttle time is at most
    /// the length of one quota window.
    pub fn count_time(&mut self, id: QuotaId, worked_us: usize, now_ms: i64) -> i64 {
        self.quotas.count(id, worked_us, now_ms).min(self.quotas.window_ms)
    }

    /// Returns whether a connection's quotas are up to date. If not, Python must be queried.
    pub(super) fn is_charged(&self, session_id: SessionId) -> bool {
        let charged = self.sessions.get(&session_id).map(|session| session.charged.generation);
        self.quotas.generation == 0 || charged == Some(self.quotas.generation)
    }

    /// Charges a Produce request and returns the throttle time in ms.
    pub(super) fn charge_produced(&mut self, session_id: SessionId, bytes: usize, now: Now) -> i32 {
        self.charge(session_id, |charged| charged.produced, bytes, now)
    }

    /// Charges a Fetch response and returns the throttle time in ms.
    pub(super) fn charge_fetched(&mut self, session_id: SessionId, bytes: usize, now: Now) -> i32 {
        self.charge(session_id, |charged| charged.fetched, bytes, now)
    }

    fn charge(&mut self, session_id: SessionId, of: fn(&Charged) -> QuotaId, bytes: usize, now: Now) -> i32 {
        if self.quotas.generation == 0 {
            return 0;
        }
        let Some(charged) = self.sessions.get_mut(&session_id).map(|session| &mut session.charged) else {
            return 0;
        };
        let (id, time, worked_us) = (of(charged), charged.time, std::mem::take(&mut charged.worked_us));
        let wait_ms = self.quotas.count(id, bytes, now.now_ms);
        let wait_ms = wait_ms.max(self.count_time(time, worked_us, now.now_ms));
        if wait_ms > 0 {
            self.mute(session_id, now.now_ms.saturating_add(wait_ms));
        }
        i32::try_from(wait_ms).unwrap_or(i32::MAX)
    }

    /// Mutes a connection: no new request is processed until `until_ms` (monotonic). Responses are still sent.
    pub fn mute(&mut self, session_id: SessionId, until_ms: i64) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        if let Some(before_ms) = session.muted_until_ms {
            if before_ms >= until_ms {
                return;
            }
            self.deadlines.remove(&(before_ms, session_id, NO_SLOT));
        }
        session.muted_until_ms = Some(until_ms);
        self.deadlines.insert((until_ms, session_id, NO_SLOT));
    }

    /// If an expired deadline marks the end of a connection's throttling, unmutes the connection and returns `true`.
    pub(super) fn unmute(&mut self, session_id: SessionId, slot_id: u64) -> bool {
        if slot_id != NO_SLOT {
            return false;
        }
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.muted_until_ms = None;
        }
        self.touch(session_id);
        true
    }
}
