//! Commands for connections, from the control plane or another I/O thread. A command for a connection that has closed is ignored.

use std::mem;
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::wakeups;
use ottla_plane::data_plane::{RejectedPartition, SessionId};
use ottla_plane::session::cached_response::CachedResponse;
use ottla_plane::session::offset_commit::CommitGrant;

use crate::accepting::{Counted, Incoming};
use crate::wakeup::Wakeup;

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
    /// Serve these offset commits without the control plane.
    GrantCommits(Box<CommitGrant>),
    /// The transaction coordinator has verified a Produce request, and rejected these partitions.
    Verified(u64, Vec<RejectedPartition>),
    /// From any I/O thread: there is memory for more of the connection's request.
    Resume,
    /// From the first thread: serve this accepted connection.
    Open(Box<Incoming>),
    /// From the first thread: close this provisional connection, because a newer one has taken its place.
    Evict,
    /// For the first thread: the connection has closed.
    Release(Option<Counted>),
}

impl Command {
    /// Creates the response to a request. `response` is the header and body without the size prefix.
    pub fn reply(request_id: u64, response: Option<&[u8]>) -> Self {
        let framed = |response: &[u8]| [&(response.len() as u32).to_be_bytes()[..], response].concat();
        Self::Reply(request_id, response.map(framed))
    }
}

/// Returns which of `threads` I/O threads serves a connection. Consecutive connections go to consecutive threads.
pub fn thread_of(session_id: SessionId, threads: usize) -> usize {
    (session_id % threads as u64) as usize
}

/// One I/O thread's FIFO queue of commands.
#[derive(Debug)]
pub(crate) struct Inbox {
    commands: Mutex<Vec<(SessionId, Command)>>,
    pub wakeup: Arc<Wakeup>,
}

impl Inbox {
    pub fn new(wakeup: Wakeup) -> Self {
        Self {
            commands: Mutex::default(),
            wakeup: Arc::new(wakeup),
        }
    }

    /// Removes and returns all commands.
    pub fn take(&self) -> Vec<(SessionId, Command)> {
        mem::take(&mut *lock(&self.commands))
    }
}

/// Enqueues a command for the thread that must execute it, and wakes that thread, now or after `wakeups::batched`.
pub(crate) fn send(inboxes: &[Inbox], session_id: SessionId, command: Command) {
    let inbox = match command {
        Command::ConfirmNode | Command::Release(_) => &inboxes[0],
        _ => &inboxes[thread_of(session_id, inboxes.len())],
    };
    lock(&inbox.commands).push((session_id, command));
    if !wakeups::defer(&inbox.wakeup) {
        inbox.wakeup.wake();
    }
}
