//! What the control plane has for connections. All of it may come late: then nothing happens.

use std::mem;

use ottla_plane::data_plane::{Refused, SessionId};
use ottla_plane::session::cached_response::CachedResponse;
use parking_lot::Mutex;

/// Something to be done for a connection.
#[derive(Debug)]
pub enum Command {
    /// Answer a request with a frame, or with nothing where it has no response; see `Command::reply`.
    Reply(u64, Option<Vec<u8>>),
    /// End the connection once the replies before the request that Python owes have left; with the reason.
    Refuse(String),
    /// Forget it at once.
    Close,
    /// Begin none of its requests until then (monotonic ms).
    Mute(i64),
    /// Give an answer again to all requests that are the same.
    CacheResponse(CachedResponse),
    /// The transaction coordinator has answered about a Produce request; with the partitions that it refuses.
    Verified(u64, Vec<Refused>),
}

impl Command {
    /// Answer a request. `response` is header and body without the size.
    pub fn reply(request_id: u64, response: Option<&[u8]>) -> Self {
        let framed = |response: &[u8]| [&(response.len() as u32).to_be_bytes()[..], response].concat();
        Self::Reply(request_id, response.map(framed))
    }
}

/// Commands in the order in which they were given.
#[derive(Debug, Default)]
pub struct Inbox(Mutex<Vec<(SessionId, Command)>>);

impl Inbox {
    /// Add one; whoever empties the inbox must be woken then.
    pub fn add(&self, session_id: SessionId, command: Command) {
        self.0.lock().push((session_id, command));
    }

    /// Empty it.
    pub fn take(&self) -> Vec<(SessionId, Command)> {
        mem::take(&mut *self.0.lock())
    }
}
