//! Answers that stand: what somebody else answered once is given again to every request that is the same, until whoever
//! answered takes it back.
//!
//! Most requests of a group's member say over and over that it is still there, in the same bytes, and are answered so
//! until something happens to its group. Whoever has to know when a member was last heard of asks for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::header::RequestHeader;

const NOT_GIVEN: i64 = i64::MIN;
const WITHDRAWN: i64 = i64::MIN + 1;

/// What the session that gives an answer shares with whoever may take it back. Neither waits for the other: an answer that
/// was withdrawn is not given any more, and one that was given is known to whoever withdraws it.
#[derive(Debug)]
pub struct CacheUse(AtomicI64);

impl Default for CacheUse {
    fn default() -> Self {
        Self(AtomicI64::new(NOT_GIVEN))
    }
}

impl CacheUse {
    /// When the answer was last given (monotonic ms) since that was asked for; None: not at all, or it was withdrawn.
    pub fn take_given(&self) -> Option<i64> {
        self.update(NOT_GIVEN).filter(|before| *before != NOT_GIVEN)
    }

    /// Have the answer given no more. Returns as `take_given` does.
    pub fn withdraw(&self) -> Option<i64> {
        let before = self.0.swap(WITHDRAWN, Ordering::AcqRel);
        (before > WITHDRAWN).then_some(before)
    }

    /// None: it was withdrawn, and stays so.
    fn update(&self, state: i64) -> Option<i64> {
        let keep = |before| (before != WITHDRAWN).then_some(state);
        self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, keep).ok()
    }
}

/// An answer to one request.
#[derive(Debug)]
pub struct Standing {
    /// Which API.
    pub api_key: i16,
    /// Version of the request.
    pub api_version: i16,
    /// What the client calls itself.
    pub client_id: Option<String>,
    /// The request behind its header.
    pub body: Vec<u8>,
    /// The response behind its correlation id.
    pub response: Vec<u8>,
    /// Shared with whoever answered.
    pub state: Arc<CacheUse>,
}

impl Standing {
    /// The answer to a request as a frame, size included. None: it is another request, or the answer was withdrawn.
    pub fn answer(&self, header: &RequestHeader<'_>, body: &[u8], now_ms: i64) -> Option<Vec<u8>> {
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
