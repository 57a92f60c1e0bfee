//! A cached response, which the session sends for identical requests until the control plane invalidates it.
//!
//! Most heartbeats of a group member consist of the same bytes, and get the same response until the group changes. The
//! coordinator uses the time at which the cached response was last sent as the time of the member's last heartbeat.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::header::RequestHeader;

const NOT_GIVEN: i64 = i64::MIN;
const WITHDRAWN: i64 = i64::MIN + 1;

/// When a cached response was last sent. The session and the control plane share this value without a lock. After
/// `withdraw`, the response is never sent again, so the time that `withdraw` returns is final.
#[derive(Debug)]
pub struct CacheUse(AtomicI64);

impl Default for CacheUse {
    fn default() -> Self {
        Self(AtomicI64::new(NOT_GIVEN))
    }
}

impl CacheUse {
    /// Returns when the response was last sent (monotonic ms). Returns `None` if it was not sent since the previous
    /// call, or was invalidated.
    pub fn take_last_sent_ms(&self) -> Option<i64> {
        self.update(NOT_GIVEN).filter(|before| *before != NOT_GIVEN)
    }

    /// Invalidates the response, so that it is never sent again. Returns the same value as `take_last_sent_ms`.
    pub fn withdraw(&self) -> Option<i64> {
        let before = self.0.swap(WITHDRAWN, Ordering::AcqRel);
        (before > WITHDRAWN).then_some(before)
    }

    /// Records a use. Returns `false` if the response was invalidated.
    pub(crate) fn renew(&self, now_ms: i64) -> bool {
        self.update(now_ms).is_some()
    }

    /// Stores `state` and returns the previous value. If the response was invalidated, changes nothing and returns `None`.
    fn update(&self, state: i64) -> Option<i64> {
        let keep = |before| (before != WITHDRAWN).then_some(state);
        self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, keep).ok()
    }
}

/// The response to one exact request.
#[derive(Debug)]
pub struct CachedResponse {
    /// The API key.
    pub api_key: i16,
    /// Version of the request.
    pub api_version: i16,
    /// The client id in the request header.
    pub client_id: Option<String>,
    /// The request after its header.
    pub body: Vec<u8>,
    /// The response after its correlation id.
    pub response: Vec<u8>,
    /// Shared with the control plane.
    pub state: Arc<CacheUse>,
}

impl CachedResponse {
    /// Returns the response frame with its size prefix, or `None` if the request differs or the cache was invalidated.
    pub fn response_for(&self, header: &RequestHeader<'_>, body: &[u8], now_ms: i64) -> Option<Vec<u8>> {
        let is_for = self.api_key == header.api_key
            && self.api_version == header.api_version
            && self.body == body
            && self.client_id.as_deref() == header.client_id.as_deref();
        if !is_for {
            return None;
        }
        self.state.update(now_ms)?;
        let size = 4 + self.response.len();
        let mut frame = Vec::with_capacity(4 + size);
        frame.extend_from_slice(&(size as u32).to_be_bytes());
        frame.extend_from_slice(&header.correlation_id.to_be_bytes());
        frame.extend_from_slice(&self.response);
        Some(frame)
    }
}
