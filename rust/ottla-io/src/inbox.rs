//! Commands from the control plane to connections. A command for a connection that has closed is ignored.

use std::mem;

use ottla_plane::data_plane::{RejectedPartition, SessionId};
use ottla_plane::session::cached_response::CachedResponse;
use parking_lot::Mutex;

/// A command for a connection.
#[derive(Debug)]
pub enum Command {
    /// Respond to a request with a frame, or with `None` if it has no response. See `Command::reply`.
    Reply(u64, Option<Vec<u8>>),
    /// Close the connection for this reason, after sending the responses that precede the pending control request.
    Reject(String),
    /// Close the connection immediately.
    Close,
    /// Confirm that this provisional connection is from another node, so that it is not evicted.
    ConfirmNode,
    /// Do not start any of the connection's requests until this time (monotonic ms).
    Mute(i64),
    /// Reuse a response for all identical requests.
    CacheResponse(CachedResponse),
    /// The transaction coordinator has verified a Produce request, and rejected these partitions.
    Verified(u64, Vec<RejectedPartition>),
}

impl Command {
    /// Creates the response to a request. `response` is the header and body without the size prefix.
    pub fn reply(request_id: u64, response: Option<&[u8]>) -> Self {
        let framed = |response: &[u8]| [&(response.len() as u32).to_be_bytes()[..], response].concat();
        Self::Reply(request_id, response.map(framed))
    }
}

/// A FIFO queue of commands.
#[derive(Debug, Default)]
pub struct Inbox(Mutex<Vec<(SessionId, Command)>>);

impl Inbox {
    /// Adds a command. The caller must then wake the I/O thread.
    pub fn add(&self, session_id: SessionId, command: Command) {
        self.0.lock().push((session_id, command));
    }

    /// Removes and returns all commands.
    pub fn take(&self) -> Vec<(SessionId, Command)> {
        mem::take(&mut *self.0.lock())
    }
}
