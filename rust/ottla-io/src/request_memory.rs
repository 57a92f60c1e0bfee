//! `queued.max.request.bytes`: bounds the bytes of all requests that are arriving, or that wait for their turn.
//!
//! Only bytes that have arrived count, so announcing a large request takes nothing from other clients. At the limit:
//!
//! - Every connection may still buffer `FREE_BYTES`, so heartbeats, commits and fetches never wait.
//! - Larger requests are read one at a time in each *lane*, so some request always completes, whatever its size. Each
//!   lane takes requests of half the size of the previous one. Together they exceed the limit by less than twice
//!   `socket.request.max.bytes`, and a request never waits for one of a very different size.
//! - While a request waits, connections that hold memory and send too slowly are closed.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_plane::data_plane::{Options, SessionId};
use ottla_plane::session::pipeline::Session;
use parking_lot::Mutex;

use crate::connections::Connections;
use crate::inbox::{self, Command};
use crate::time_slice::BUFFERED_BYTES_MAX;

/// A connection that buffers less than this does not count toward the limit. One that buffers more is only read from
/// while its first request is incomplete.
const FREE_BYTES: usize = BUFFERED_BYTES_MAX;
/// A sender is too slow if less than one of `PARTS` of its request arrives in this time. The request would take 20 s,
/// and clients time out after 30 s.
const PART_MS: i64 = 2000;
const PARTS: usize = 10;
/// How long a complete request may block a lane while the connection's earlier requests are in progress.
const BLOCKED_MS_MAX: i64 = 30_000;

#[derive(Debug, Default)]
struct Lane {
    reading: Option<SessionId>,
    waiting: VecDeque<SessionId>,
    is_newest_next: bool,
}

impl Lane {
    /// Passes the lane to the oldest and the newest request in turn. A new request then does not wait for a whole
    /// queue of stalled ones, and an old one is not overtaken for ever.
    fn pass_on(&mut self) -> Option<SessionId> {
        self.is_newest_next = !self.is_newest_next;
        self.reading = if self.is_newest_next {
            self.waiting.pop_back()
        } else {
            self.waiting.pop_front()
        };
        self.reading
    }
}

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    lanes: HashMap<u32, Lane>,
}

/// The budget that all I/O threads share.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    bytes_max: usize,
    request_bytes_max: usize,
    /// Whether `usage.bytes` has reached `bytes_max`. Read without the lock before each receive.
    is_full: AtomicBool,
    usage: Mutex<Usage>,
}

/// What one connection holds.
#[derive(Debug, Default)]
pub(crate) struct Share {
    bytes: usize,
    /// The lane that it reads in or waits for.
    lane: Option<u32>,
    is_waiting: bool,
    /// When the measurement of its speed began (monotonic ms), and `bytes` at that time.
    measured_from: (i64, usize),
}

impl RequestMemory {
    pub fn new(options: &Options) -> Self {
        Self {
            bytes_max: options.queued_max_bytes,
            request_bytes_max: options.request_max_bytes,
            is_full: AtomicBool::new(false),
            usage: Mutex::default(),
        }
    }

    /// Sets a connection's share to `bytes`. Returns the connections that may be read from again.
    fn resize(&self, session_id: SessionId, share: &mut Share, bytes: usize) -> Vec<SessionId> {
        let mut usage = self.usage.lock();
        let mut resumed = Vec::new();
        usage.bytes = usage.bytes - share.bytes + bytes;
        if bytes < share.bytes
            && let Some(lane) = share.lane.take().and_then(|lane| usage.lanes.get_mut(&lane))
        {
            share.is_waiting = false;
            lane.waiting.retain(|&waiting| waiting != session_id);
            if lane.reading == Some(session_id) {
                resumed.extend(lane.pass_on());
            }
        }
        share.bytes = bytes;
        let is_full = usage.bytes >= self.bytes_max;
        if self.is_full.swap(is_full, Ordering::Relaxed) && !is_full {
            resumed.extend(usage.lanes.values_mut().flat_map(|lane| lane.waiting.drain(..)));
        }
        resumed
    }

    /// Returns whether more of a request of `request_bytes` may be read. If not, `resize` returns the connection later.
    fn admit(&self, session_id: SessionId, share: &mut Share, request_bytes: usize) -> bool {
        let mut usage = self.usage.lock();
        if usage.bytes < self.bytes_max {
            return true;
        }
        let by_size = (self.request_bytes_max / request_bytes.max(1)).max(1).ilog2();
        let lane = usage.lanes.entry(*share.lane.get_or_insert(by_size)).or_default();
        share.is_waiting = *lane.reading.get_or_insert(session_id) != session_id;
        if share.is_waiting {
            lane.waiting.push_back(session_id);
        }
        !share.is_waiting
    }

    fn is_awaited(&self) -> bool {
        self.usage.lock().lanes.values().any(|lane| !lane.waiting.is_empty())
    }
}

impl Connections {
    /// Updates a connection's share, after it has received or consumed requests, or has closed.
    pub(crate) fn account(&mut self, session_id: SessionId, now_ms: i64) {
        let queued_bytes = self.core.session(session_id).map_or(0, |it| it.queued_bytes());
        let bytes = if queued_bytes < FREE_BYTES { 0 } else { queued_bytes };
        if bytes == 0 && !self.shares.contains_key(&session_id) {
            return;
        }
        let share = self.shares.entry(session_id).or_default();
        if bytes == share.bytes {
            return;
        }
        if share.bytes == 0 || bytes < share.bytes {
            share.measured_from = (now_ms, bytes);
        }
        for resumed in self.request_memory.resize(session_id, share, bytes) {
            inbox::send(&self.inboxes, resumed, Command::Resume);
        }
        if bytes == 0 {
            self.shares.remove(&session_id);
        }
    }

    /// Returns how many bytes a connection may receive now. After 0, it gets a `Command::Resume`.
    pub(crate) fn receivable_bytes(&mut self, session_id: SessionId, now_ms: i64) -> usize {
        self.account(session_id, now_ms);
        let share = self.shares.get_mut(&session_id);
        if share.as_ref().is_some_and(|share| share.is_waiting) {
            return 0;
        }
        if !self.request_memory.is_full.load(Ordering::Relaxed) {
            return usize::MAX;
        }
        let Some(frames) = self.core.session(session_id).map(Session::frames) else {
            return 0;
        };
        let (buffered_bytes, missing_bytes) = (frames.buffered_bytes(), frames.missing_bytes());
        match share {
            None => FREE_BYTES - buffered_bytes,
            Some(share) => {
                let request_bytes = buffered_bytes + missing_bytes;
                let is_admitted = self.request_memory.admit(session_id, share, request_bytes);
                if is_admitted { missing_bytes } else { 0 }
            }
        }
    }

    /// Reads from a connection that has waited for memory.
    pub(crate) fn resume(&mut self, session_id: SessionId, now_ms: i64) {
        if let Some(share) = self.shares.get_mut(&session_id) {
            share.is_waiting = false;
            share.measured_from = (now_ms, share.bytes);
        }
        self.schedule_slice(session_id);
    }

    /// Closes the connections that keep others waiting for memory.
    pub(crate) fn close_slow_senders(&mut self, now_ms: i64) {
        let is_awaited = !self.shares.is_empty() && self.request_memory.is_awaited();
        let mut slow = Vec::new();
        for (&session_id, share) in &mut self.shares {
            let (Some(connection), Some(session)) = (self.all.get(&session_id), self.core.session(session_id)) else {
                continue;
            };
            let (from_ms, from_bytes) = share.measured_from;
            let missing_bytes = session.frames().missing_bytes();
            if missing_bytes == 0 || session.is_held() {
                if is_awaited && share.lane.is_some() && now_ms - from_ms >= BLOCKED_MS_MAX {
                    slow.push(session_id);
                }
            } else if connection.is_readable {
                // The broker has not read all that was sent, so the delay is not the sender's.
                share.measured_from = (now_ms, share.bytes);
            } else if now_ms - from_ms >= PART_MS {
                if is_awaited && (share.bytes - from_bytes) * PARTS < share.bytes + missing_bytes {
                    slow.push(session_id);
                }
                share.measured_from = (now_ms, share.bytes);
            }
        }
        for session_id in slow {
            let reason = "its request made too little progress while others waited for queued.max.request.bytes";
            self.abort(session_id, reason.to_owned());
            self.end(session_id);
        }
    }
}
