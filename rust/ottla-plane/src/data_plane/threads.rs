//! Several I/O threads: each has its own `DataPlane`, and they notify each other through inboxes.
//!
//! A plane has its thread's sessions, waiting requests, deadlines and fetch sessions, and copies of the partition table
//! and of other state that rarely changes. The caller makes such changes in every plane. The planes share the
//! partitions, the quota meters, the slots of the fetch session cache and the validation workers.
//!
//! Only the first plane applies I/O completions, changes roles and runs periodic work. See
//! docs/decisions/network-threads.md.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ottla_log::cache::lock;
use ottla_log::log_dir::PartitionId;

use super::{DataPlane, Now, SessionId};
use crate::partition::Partition;
use crate::session::fetch_session::{MovingSession, SessionRequest};
use crate::session::pipeline::{ControlRequest, Session};

/// The maximum number of I/O threads. A set of threads is one `u64`.
pub const THREADS_MAX: usize = 64;

/// Makes a thread call `DataPlane::poll` soon.
pub type Waker = Arc<dyn Fn() + Send + Sync>;

pub(super) enum Message {
    /// A partition has new records or a new high watermark. With `failed`, see `DataPlane::on_progress`.
    Progress { id: PartitionId, failed: bool },
    /// This fetch session has lost its slot.
    Evicted(i32),
    /// A connection of another thread continues this fetch session.
    SessionWanted { id: i32, thread: usize, by: SessionId },
    /// The response to `SessionWanted`; `None` if the session is gone.
    SessionSent(Option<MovingSession>, SessionId),
    /// The coordinator that this offset commit has waited for is no longer writing.
    RetryCommit(SessionId, ControlRequest),
}

struct Inbox {
    messages: Mutex<Vec<Message>>,
    has_messages: AtomicBool,
    waker: Waker,
}

/// One plane's view of all I/O threads.
#[derive(Clone)]
pub(super) struct Threads {
    own: usize,
    inboxes: Arc<[Inbox]>,
    /// The threads that wait for free space in a write buffer.
    stalled: Arc<AtomicU64>,
}

impl fmt::Debug for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "thread {} of {}", self.own, self.inboxes.len())
    }
}

/// Returns the numbers of the threads in a set.
fn members(mut threads: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let first = threads.trailing_zeros() as usize;
        threads &= threads.checked_sub(1)?;
        Some(first)
    })
}

impl Threads {
    /// Returns the view of the first thread.
    pub fn new(wakers: &[Waker]) -> Self {
        assert!(wakers.len() <= THREADS_MAX, "too many I/O threads");
        let inboxes = wakers.iter().map(|waker| Inbox {
            messages: Mutex::default(),
            has_messages: AtomicBool::new(false),
            waker: Arc::clone(waker),
        });
        Self {
            own: 0,
            inboxes: inboxes.collect(),
            stalled: Arc::default(),
        }
    }

    pub fn is_first(&self) -> bool {
        self.own == 0
    }

    fn has_others(&self) -> bool {
        self.inboxes.len() > 1
    }

    fn bit(&self) -> u64 {
        1 << self.own
    }

    pub fn waker(&self) -> &Waker {
        &self.inboxes[self.own].waker
    }

    pub fn send(&self, thread: usize, message: Message) {
        let inbox = &self.inboxes[thread];
        let mut messages = lock(&inbox.messages);
        messages.push(message);
        inbox.has_messages.store(true, Ordering::Release);
        drop(messages);
        (inbox.waker)();
    }

    /// Returns a function with which any thread can return an offset commit to this one.
    pub fn retry_of(&self, session_id: SessionId, request: ControlRequest) -> impl FnOnce() + Send + 'static {
        let threads = self.clone();
        move || threads.send(threads.own, Message::RetryCommit(session_id, request))
    }

    fn take(&self) -> Vec<Message> {
        let inbox = &self.inboxes[self.own];
        if !inbox.has_messages.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut messages = lock(&inbox.messages);
        inbox.has_messages.store(false, Ordering::Release);
        std::mem::take(&mut *messages)
    }

    /// Requests a notification of the partition's next progress. Call it before reading the state to wait on.
    pub fn expect_progress(&self, partition: &Partition) {
        if self.has_others() {
            partition.interest.register(self.bit());
        }
    }

    /// Notifies the other threads that expect progress of the partition.
    pub fn announce_progress(&self, partition: &Partition, failed: bool) {
        if self.has_others() {
            let id = partition.id();
            for thread in members(partition.interest.take_others(self.bit(), failed)) {
                self.send(thread, Message::Progress { id, failed });
            }
        }
    }

    /// Returns whether progress of the partition is certain to reach this thread. For audits.
    pub fn will_learn_of_progress(&self, partition: &Partition) -> bool {
        let is_about_it = |message: &Message| matches!(message, Message::Progress { id, .. } if *id == partition.id());
        !self.has_others()
            || partition.interest.has(self.bit())
            || lock(&self.inboxes[self.own].messages).iter().any(is_about_it)
    }

    /// Requests a wake-up after the next I/O completions. Call it before checking for free space.
    pub fn expect_free_space(&self) {
        if !self.is_first() {
            self.stalled.fetch_or(self.bit(), Ordering::AcqRel);
        }
    }

    /// Wakes the threads that have called `expect_free_space`.
    pub fn announce_free_space(&self) {
        if self.has_others() {
            for thread in members(self.stalled.swap(0, Ordering::AcqRel)) {
                (self.inboxes[thread].waker)();
            }
        }
    }
}

impl DataPlane {
    /// Returns `num.network.threads`.
    pub fn thread_count(&self) -> usize {
        self.options.network_threads
    }

    /// Returns the limits that the data plane was created with.
    pub fn options(&self) -> &super::Options {
        &self.options
    }

    /// Turns a new plane into one plane for each waker. The first waker must be that of the log directories and the
    /// validator.
    pub fn split(mut self, wakers: &[Waker]) -> Vec<Self> {
        self.threads = Threads::new(wakers);
        let others = wakers.iter().enumerate().skip(1).map(|(own, waker)| {
            let validator = self.validator.share(Arc::clone(waker));
            Self {
                threads: Threads {
                    own,
                    ..self.threads.clone()
                },
                fetch_sessions: self.fetch_sessions.share(own),
                quotas: self.quotas.clone(),
                replication: self.replication.share(),
                ..Self::new(self.options.clone(), self.log_dirs.clone(), validator)
            }
        });
        let mut planes: Vec<_> = others.collect();
        planes.insert(0, self);
        planes
    }

    /// Handles the other threads' messages. Call it only between requests.
    pub(super) fn collect_messages(&mut self, now: Now) {
        for message in self.threads.take() {
            match message {
                Message::Progress { id, failed } => self.on_progress_elsewhere(id, failed, now),
                Message::RetryCommit(session_id, request) => self.retry_commit(session_id, request, now),
                Message::Evicted(id) => {
                    self.fetch_sessions.take_out(id);
                    self.apply_activations(now);
                }
                Message::SessionWanted { id, thread, by } => {
                    let session = self.fetch_sessions.take_out(id);
                    self.apply_activations(now);
                    self.threads.send(thread, Message::SessionSent(session, by));
                }
                Message::SessionSent(session, by) => {
                    if let Some(session) = session {
                        self.fetch_sessions.adopt(session);
                    }
                    if let Some(request) = self.sessions.get_mut(&by).and_then(Session::take_held) {
                        self.on_fetch(by, request, now);
                        self.touch(by);
                    }
                }
            }
        }
    }

    /// Requests a fetch session from its thread, if that is another one. Returns whether the connection's
    /// request must wait for the session.
    pub(super) fn request_fetch_session(&self, request: SessionRequest, by: SessionId) -> bool {
        let Some(other) = self.fetch_sessions.other_thread(request) else {
            return false;
        };
        let (id, thread) = (request.session_id, self.threads.own);
        self.threads.send(other, Message::SessionWanted { id, thread, by });
        true
    }

    fn on_progress_elsewhere(&mut self, id: PartitionId, failed: bool, now: Now) {
        // Waiting fetches in which the partition was quiet now watch it.
        self.activate(id, now);
        if let Some(entry) = self.table.get(id).filter(|entry| entry.attached.has_waiters()) {
            self.threads.expect_progress(&entry.partition);
            self.acknowledge(id, failed, now);
            self.wake_fetchers(id, failed, now);
        }
    }
}
