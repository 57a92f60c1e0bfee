//! The queue of notifications for the control plane. One wakeup covers any number of notifications.

use std::collections::HashMap;
use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::platform::Notifier;
use ottla_plane::data_plane::{DataPlane, SessionId, Unverified};
use ottla_plane::session::pipeline::ControlRequest;
use ottla_record::types::TopicPartition;

/// Maximum size of the queue. At this size, the broker stops accepting connections, and stops reading from those that
/// send requests for the control plane.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// The bytes that each entry counts toward `BYTES_MAX`, in addition to its request body.
const ENTRY_BYTES: usize = 256;
/// The maximum number of rejected connections reported between two calls of `take`. Later ones are dropped.
const REJECTED_MAX: usize = 100;

/// A connection was accepted.
#[derive(Debug)]
pub struct Opened {
    /// The connection's id.
    pub session_id: SessionId,
    /// The listener's name.
    pub listener: Arc<str>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
}

/// Accepting is paused, or a connection was rejected.
#[derive(Debug, PartialEq, Eq)]
pub struct RejectedConnection {
    /// The address of the rejected client.
    pub peer: Option<IpAddr>,
    /// The limit that was reached, or the OS error.
    pub reason: String,
}

/// Notifications for the control plane. Process the fields in the order declared. A request is then handled after its
/// connection is registered, and after the high watermarks include every offset already acknowledged to its client.
#[derive(Debug, Default)]
pub struct Notifications {
    /// Watched partitions whose high watermark advanced or whose appends failed, with the high watermark.
    pub moved: HashMap<TopicPartition, i64>,
    /// New connections.
    pub opened: Vec<Opened>,
    /// Requests for the control plane, at most one per connection.
    pub requests: Vec<(SessionId, ControlRequest)>,
    /// Produce requests that the transaction coordinator must verify.
    pub unverified: Vec<Unverified>,
    /// Closed connections, with the reason if the broker closed them.
    pub closed: Vec<(SessionId, Option<String>)>,
    /// Rejected connections.
    pub rejected: Vec<RejectedConnection>,
}

impl Notifications {
    /// Returns whether there are no notifications.
    pub fn is_empty(&self) -> bool {
        self.moved.is_empty()
            && self.opened.is_empty()
            && self.requests.is_empty()
            && self.unverified.is_empty()
            && self.closed.is_empty()
            && self.rejected.is_empty()
    }

    fn size_bytes(&self) -> usize {
        let bodies = self.requests.iter().map(|(_, request)| request.body.len());
        let entries = self.opened.len() + self.requests.len() + self.unverified.len() + self.closed.len();
        bodies.sum::<usize>() + entries * ENTRY_BYTES
    }

    fn add(&mut self, notifications: Notifications) {
        self.moved.extend(notifications.moved);
        self.opened.extend(notifications.opened);
        self.requests.extend(notifications.requests);
        self.unverified.extend(notifications.unverified);
        self.closed.extend(notifications.closed);
        self.rejected.extend(notifications.rejected);
        self.rejected.truncate(REJECTED_MAX);
    }
}

/// The notification queue. The I/O threads and the log writers add to it, and the control plane drains it.
#[derive(Debug)]
pub struct Queue {
    notifications: Mutex<Notifications>,
    provisional: Mutex<Vec<SessionId>>,
    notifier: Notifier,
    size_bytes: AtomicUsize,
}

impl Queue {
    /// Creates an empty queue.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            notifications: Mutex::default(),
            provisional: Mutex::default(),
            notifier: Notifier::new()?,
            size_bytes: AtomicUsize::new(0),
        })
    }

    /// Enqueues notifications, adds the high watermarks that have moved in `core`, and wakes the control plane.
    pub fn add(&self, mut notifications: Notifications, core: &mut DataPlane) {
        if notifications.is_empty() && !core.has_moved() {
            return;
        }
        self.size_bytes.fetch_add(notifications.size_bytes(), Ordering::Relaxed);
        let mut queued = lock(&self.notifications);
        // Read them under the lock, so that one thread cannot replace another's high watermark with an older one.
        notifications.moved.extend(core.take_moved());
        let was_empty = queued.is_empty();
        queued.add(notifications);
        drop(queued);
        if was_empty {
            self.notifier.notify();
        }
    }

    /// Records that a connection was accepted above a limit.
    pub fn add_provisional(&self, session_id: SessionId) {
        lock(&self.provisional).push(session_id);
    }

    /// Takes the connections that were accepted above a limit.
    pub fn take_provisional(&self) -> Vec<SessionId> {
        mem::take(&mut *lock(&self.provisional))
    }

    /// Wakes the control plane without adding a notification.
    pub fn notify(&self) {
        self.notifier.notify();
    }

    /// Takes all notifications, but at most `requests_max` requests. The descriptor stays readable if more remain.
    /// Closed connections are reported only after all requests were taken. Also returns whether the queue was full.
    pub fn take(&self, requests_max: usize) -> (Notifications, bool) {
        let mut queued = lock(&self.notifications);
        let mut taken = mem::take(&mut *queued);
        if taken.requests.len() > requests_max {
            queued.requests = taken.requests.split_off(requests_max);
            queued.closed = mem::take(&mut taken.closed);
        } else {
            self.notifier.clear();
        }
        drop(queued);
        let size_bytes = self.size_bytes.fetch_sub(taken.size_bytes(), Ordering::Relaxed);
        (taken, size_bytes >= BYTES_MAX)
    }

    /// Returns whether no notification is queued.
    pub fn is_empty(&self) -> bool {
        lock(&self.notifications).is_empty()
    }

    /// Returns whether the queue is full, so that callers should apply backpressure.
    pub fn is_full(&self) -> bool {
        self.size_bytes.load(Ordering::Relaxed) >= BYTES_MAX
    }
}

impl AsFd for Queue {
    /// Readable while notifications are queued.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.notifier.as_fd()
    }
}
