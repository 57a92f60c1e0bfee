//! What the control plane must know, in one queue that wakes it once for however much there is.

use std::collections::HashMap;
use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_log::platform::Notifier;
use ottla_plane::data_plane::{SessionId, Unverified};
use ottla_plane::session::pipeline::ControlRequest;
use ottla_record::types::TopicPartition;
use parking_lot::Mutex;

/// With so much in the queue, nobody is accepted, and who sends control requests is not read.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// What anything in the queue counts at least.
const ENTRY_BYTES: usize = 256;
/// Refusals of connections that are told of between two looks: the first ones tell the story.
const REFUSED_MAX: usize = 100;

/// A connection was accepted.
#[derive(Debug)]
pub struct Opened {
    /// Names it from now on.
    pub session_id: SessionId,
    /// The listener's name.
    pub listener: Arc<str>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
}

/// Nobody was accepted, or somebody was turned away.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused {
    /// Who was turned away.
    pub peer: Option<IpAddr>,
    /// The limit that was reached, or what the system said.
    pub reason: String,
}

/// What the control plane must know, to be looked at in the order of the fields: a request must see neither less than its
/// client was told, nor a connection that is not known yet.
#[derive(Debug, Default)]
pub struct Notifications {
    /// Watched partitions whose high watermark moved or whose appends failed, with where it is.
    pub moved: HashMap<TopicPartition, i64>,
    /// New connections.
    pub opened: Vec<Opened>,
    /// Requests that the control plane answers, one a connection at most.
    pub requests: Vec<(SessionId, ControlRequest)>,
    /// Produce requests about which the transaction coordinator must be asked.
    pub unverified: Vec<Unverified>,
    /// Connections that are over, with why this side ended them, if it did.
    pub closed: Vec<(SessionId, Option<String>)>,
    /// Connections that there are not.
    pub refused: Vec<Refused>,
}

impl Notifications {
    /// Whether there is nothing to say.
    pub fn is_empty(&self) -> bool {
        self.moved.is_empty()
            && self.opened.is_empty()
            && self.requests.is_empty()
            && self.unverified.is_empty()
            && self.closed.is_empty()
            && self.refused.is_empty()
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
        self.refused.extend(notifications.refused);
        self.refused.truncate(REFUSED_MAX);
    }
}

/// Filled by the I/O thread and by the writers, emptied by the control plane.
#[derive(Debug)]
pub struct Queue {
    notifications: Mutex<Notifications>,
    notifier: Notifier,
    size_bytes: AtomicUsize,
}

impl Queue {
    /// An empty one.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            notifications: Mutex::default(),
            notifier: Notifier::new()?,
            size_bytes: AtomicUsize::new(0),
        })
    }

    /// Have the control plane know of something.
    pub fn add(&self, notifications: Notifications) {
        if notifications.is_empty() {
            return;
        }
        self.size_bytes.fetch_add(notifications.size_bytes(), Ordering::Relaxed);
        let mut queued = self.notifications.lock();
        let was_empty = queued.is_empty();
        queued.add(notifications);
        drop(queued);
        if was_empty {
            self.notifier.notify();
        }
    }

    /// Make the descriptor readable without a notification.
    pub fn notify(&self) {
        self.notifier.notify();
    }

    /// Take everything, but of the requests no more than so many: the descriptor stays readable for the others. An end of
    /// a connection waits until all requests were taken.
    pub fn take(&self, requests_max: usize) -> Notifications {
        let mut queued = self.notifications.lock();
        let mut taken = mem::take(&mut *queued);
        if taken.requests.len() > requests_max {
            queued.requests = taken.requests.split_off(requests_max);
            queued.closed = mem::take(&mut taken.closed);
        } else {
            self.notifier.clear();
        }
        drop(queued);
        self.size_bytes.fetch_sub(taken.size_bytes(), Ordering::Relaxed);
        taken
    }

    /// Whether nothing should be added that can wait.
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
