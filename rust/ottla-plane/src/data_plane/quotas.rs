//! Quotas of bytes: produced and fetched records are counted, and whoever is above his quota is not read from for a while.
//!
//! Python knows which quota a client has, and with whom it shares it. It is asked as for permissions, when a connection's
//! first request comes, when its client id changes, and when a quota does. What goes beyond a quota is served; the answer
//! says how long the client is to wait, and its connection is mute for as long (KIP-219). `ottla.broker.security.core.quotas` counts
//! in the same way what Python answers.

use std::collections::{HashMap, HashSet, VecDeque};

use super::{DataPlane, Now, SessionId};
use crate::session::quota::{Charged, QuotaId};

/// A slot that no request has: the deadline of a mute connection.
const NO_SLOT: u64 = 0;

#[derive(Debug)]
struct Meter {
    bytes_per_second: f64,
    /// (begin in ms, bytes) of each window in which there were any.
    windows: VecDeque<(i64, f64)>,
    total: f64,
}

/// All quotas that somebody has.
#[derive(Debug)]
pub struct Quotas {
    /// Rises with each change; 0 is no quotas at all.
    generation: u64,
    meters: HashMap<QuotaId, Meter>,
    windows_max: usize,
    window_ms: i64,
}

impl Default for Quotas {
    fn default() -> Self {
        Self {
            generation: 0,
            meters: HashMap::new(),
            windows_max: 11,
            window_ms: 1000,
        }
    }
}

impl Quotas {
    /// Count bytes; returns for how long nothing more should come.
    fn count(&mut self, id: QuotaId, bytes: usize, now_ms: i64) -> i64 {
        let Some(meter) = self.meters.get_mut(&id) else {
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
    /// Take the quotas that there are from now on, in bytes a second; who had one goes on being counted.
    ///
    /// `windows_max` windows of `window_ms` are looked at (`quota.window.num`, `quota.window.size.seconds`).
    pub fn set_quotas(&mut self, quotas: &[(QuotaId, f64)], is_on: bool, windows_max: usize, window_ms: i64) {
        let before = std::mem::take(&mut self.quotas);
        let mut meters = before.meters;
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
        self.quotas = Quotas {
            generation: if is_on { self.quota_generations + 1 } else { 0 },
            meters,
            windows_max: windows_max.max(2),
            window_ms: window_ms.max(1),
        };
        self.quota_generations += 1;
    }

    /// Begin to count for one more quota.
    pub fn add_quota(&mut self, id: QuotaId, bytes_per_second: f64) {
        self.quotas.meters.entry(id).or_insert_with(|| Meter {
            bytes_per_second,
            windows: VecDeque::new(),
            total: 0.0,
        });
    }

    /// Say whose quotas a connection's records count for; 0 is none.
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

    /// After `charge_to`: name the quota, in µs a second, that the I/O thread's work for a connection counts for.
    pub fn charge_time_to(&mut self, session_id: SessionId, time: QuotaId) {
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.charged.time = time;
        }
    }

    /// Whether any client has a quota.
    pub fn has_quotas(&self) -> bool {
        self.quotas.generation != 0
    }

    /// Note work that was done for a connection.
    pub fn on_worked(&mut self, session_id: SessionId, worked_us: usize) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && session.charged.time != 0
        {
            session.charged.worked_us = session.charged.worked_us.saturating_add(worked_us);
        }
    }

    /// Count request time, and return the client's wait in ms. As in Kafka, that is one window at most.
    pub fn count_time(&mut self, id: QuotaId, worked_us: usize, now_ms: i64) -> i64 {
        self.quotas.count(id, worked_us, now_ms).min(self.quotas.window_ms)
    }

    /// Whether it must be asked whose quotas count for a connection.
    pub(super) fn is_charged(&self, session_id: SessionId) -> bool {
        let charged = self.sessions.get(&session_id).map(|session| session.charged.generation);
        self.quotas.generation == 0 || charged == Some(self.quotas.generation)
    }

    /// Count a Produce request; returns for how long its client is to wait.
    pub(super) fn charge_produced(&mut self, session_id: SessionId, bytes: usize, now: Now) -> i32 {
        self.charge(session_id, |charged| charged.produced, bytes, now)
    }

    /// Count a Fetch response; returns for how long its client is to wait.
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

    /// Begin no request of a connection until then (monotonic ms); answers go on leaving.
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

    /// A deadline has come; returns whether it was that of a mute connection, which goes on.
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
