//! The I/O threads and the state that they share with other threads.

use std::any::Any;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Waker};
use ottla_log::wakeups;
use ottla_plane::data_plane::{DataPlane, SessionId};
use ottla_record::clock_shift::ClockShift;
use parking_lot::{Mutex, MutexGuard};

use crate::clock::Clock;
use crate::connections::{Connections, WAKEUP};
use crate::handshakes::Jobs;
use crate::inbox::{self, Command, Inbox, thread_of};
use crate::queue::{Notifications, Queue};
use crate::request_memory::RequestMemory;
use crate::transport::Transport;
use crate::wakeup::Wakeup;

/// The maximum number of events per poll.
const EVENTS_MAX: usize = 256;
/// The time budget of each of an iteration's two phases: serving connections that were woken by other work, and serving
/// connections with ready sockets. After that, the thread polls for new events.
const ROUND_MAX: Duration = Duration::from_millis(1);

struct Poller {
    poll: Poll,
    events: Events,
}

impl Poller {
    fn new() -> io::Result<(Self, Inbox)> {
        let poll = Poll::new()?;
        let inbox = Inbox::new(Wakeup::new(Waker::new(poll.registry(), WAKEUP)?));
        let events = Events::with_capacity(EVENTS_MAX);
        Ok((Self { poll, events }, inbox))
    }
}

/// A data plane with its connections, divided among the I/O threads.
pub struct Plane {
    /// The state of each thread. Only `tick` holds two of these locks, and it takes the first thread's first.
    connections: Vec<Mutex<Connections>>,
    /// Held by the control plane while it visits the threads one after another. No I/O thread takes it.
    pub all_threads: std::sync::Mutex<()>,
    inboxes: Arc<[Inbox]>,
    queue: Arc<Queue>,
    /// Empty while the I/O threads own the pollers.
    pollers: Mutex<Vec<Poller>>,
    poll_descriptor: RawFd,
    threads: Mutex<Vec<JoinHandle<()>>>,
    is_running: AtomicBool,
    is_stopping: AtomicBool,
    is_paused: AtomicBool,
    /// A panic caught on an I/O thread. It is re-raised when the control plane takes its notifications.
    panic: Mutex<Option<Box<dyn Any + Send>>>,
}

impl std::fmt::Debug for Plane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plane").finish_non_exhaustive()
    }
}

impl Plane {
    /// Creates a plane without connections. `make` builds the data plane, given the waker for its writers and
    /// validators. Its options set the number of I/O threads.
    ///
    /// # Errors
    /// An error from `make`, or an OS error.
    pub fn new<E: From<io::Error>>(
        make: impl FnOnce(Arc<dyn Fn() + Send + Sync>) -> Result<DataPlane, E>,
    ) -> Result<Arc<Self>, E> {
        let (first, inbox) = Poller::new()?;
        let core = make(inbox.wakeup.waker())?;
        let (mut pollers, mut inboxes) = (vec![first], vec![inbox]);
        for _ in 1..core.thread_count() {
            let (poller, inbox) = Poller::new()?;
            // Until `start`, the first poller reports the events of all: see `step_descriptor`.
            let registry = pollers[0].poll.registry();
            registry.register(&mut SourceFd(&poller.poll.as_raw_fd()), WAKEUP, Interest::READABLE)?;
            pollers.push(poller);
            inboxes.push(inbox);
        }
        let wakers: Vec<_> = inboxes.iter().map(|inbox| inbox.wakeup.waker()).collect();
        let (inboxes, queue, jobs) = (Arc::<[_]>::from(inboxes), Arc::new(Queue::new()?), Jobs::default());
        let log_dirs = core.log_dirs().to_vec();
        let request_memory = Arc::new(RequestMemory::new(core.options()));
        let mut connections = Vec::new();
        for (thread, core) in core.split(&wakers).into_iter().enumerate() {
            let registry = pollers[thread].poll.registry().try_clone()?;
            let (inboxes, queue, jobs) = (Arc::clone(&inboxes), Arc::clone(&queue), Arc::clone(&jobs));
            connections.push(Mutex::new(Connections::new(
                core,
                registry,
                thread,
                inboxes,
                queue,
                Arc::clone(&request_memory),
                jobs,
            )));
        }
        let plane = Arc::new(Self {
            connections,
            all_threads: std::sync::Mutex::default(),
            inboxes,
            queue,
            poll_descriptor: pollers[0].poll.as_raw_fd(),
            pollers: Mutex::new(pollers),
            threads: Mutex::default(),
            is_running: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            panic: Mutex::default(),
        });
        for log_dir in log_dirs {
            let owner = Arc::downgrade(&plane);
            log_dir.set_completion_handler(Box::new(move || {
                if let Some(plane) = owner.upgrade() {
                    plane.process_completions();
                }
            }));
        }
        Ok(plane)
    }

    /// Returns the number of I/O threads.
    pub fn thread_count(&self) -> usize {
        self.connections.len()
    }

    /// Returns the thread that serves a connection.
    pub fn thread_of(&self, session_id: SessionId) -> usize {
        thread_of(session_id, self.thread_count())
    }

    /// Acquires the lock on a thread's state. The thread holds it while it serves one connection, for less than a
    /// millisecond. The caller must not hold another lock that other threads wait for.
    pub fn lock_thread(&self, thread: usize) -> MutexGuard<'_, Connections> {
        self.connections[thread].lock()
    }

    /// Like `lock_thread`, for the first thread.
    pub fn lock(&self) -> MutexGuard<'_, Connections> {
        self.lock_thread(0)
    }

    /// Acquires a thread's lock if it is free.
    pub fn try_lock(&self, thread: usize) -> Option<MutexGuard<'_, Connections>> {
        self.connections[thread].try_lock()
    }

    /// Wakes a thread to process changes made under its lock.
    pub fn wake_thread(&self, thread: usize) {
        self.inboxes[thread].wakeup.wake();
    }

    /// Like `wake_thread`, for the first thread.
    pub fn wake(&self) {
        self.wake_thread(0);
    }

    /// Like `wake_thread`, for all threads.
    pub fn wake_all(&self) {
        (0..self.thread_count()).for_each(|thread| self.wake_thread(thread));
    }

    /// Serves a connected stream socket.
    ///
    /// # Errors
    /// An OS error.
    pub fn open(&self, socket: OwnedFd) -> io::Result<SessionId> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        let session_id = self.lock().next_session_id();
        let mut connections = self.lock_thread(self.thread_of(session_id));
        let now_ms = connections.now().now_ms;
        connections.open_session(session_id, Transport::Plain(socket), None, now_ms)?;
        self.wake_thread(connections.thread);
        Ok(session_id)
    }

    /// Runs `DataPlane::tick`.
    pub fn tick(&self, now_ms: i64, wall_ms: i64) {
        let mut first = self.lock();
        let now = first.at(now_ms, wall_ms);
        for other in &self.connections[1..] {
            first.core.collect_heartbeats(&mut other.lock().core, now);
        }
        if first.core.tick(now) {
            self.wake();
        }
    }

    /// Returns the connections that were accepted above a limit since the last call. A connection is available here by
    /// the time that `take` reports it as opened.
    pub fn take_provisional(&self) -> Vec<SessionId> {
        self.queue.take_provisional()
    }

    /// Enqueues a command for a connection.
    pub fn send(&self, session_id: SessionId, command: Command) {
        inbox::send(&self.inboxes, session_id, command);
    }

    /// Takes the pending notifications, with at most `requests_max` requests. Re-raises a panic that was caught on
    /// another thread.
    pub fn take(&self, requests_max: usize) -> Notifications {
        if let Some(panic) = self.panic.lock().take() {
            resume_unwind(panic);
        }
        let (notifications, was_full) = self.queue.take(requests_max);
        if was_full && !self.queue.is_full() {
            self.wake_all();
        }
        notifications
    }

    /// Returns whether `take` has notifications, without a system call.
    pub fn has_notifications(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns a descriptor that is readable while `take` has notifications.
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }

    /// Starts the I/O threads, which use the system clocks. `monotonic_ns` is the caller's current monotonic time.
    ///
    /// # Errors
    /// An OS error, or the threads were already started.
    pub fn start(self: &Arc<Self>, monotonic_ns: i64) -> io::Result<()> {
        let pollers = std::mem::take(&mut *self.pollers.lock());
        let Some((first, others)) = pollers.split_first() else {
            return Err(io::Error::other("the I/O thread is already started"));
        };
        for other in others {
            let descriptor = other.poll.as_raw_fd();
            first.poll.registry().deregister(&mut SourceFd(&descriptor))?;
        }
        let clock = Clock::Running {
            started: Instant::now(),
            started_ns: monotonic_ns,
            ahead_ms: 0,
        };
        for connections in &self.connections {
            connections.lock().clock = clock;
        }
        self.is_running.store(true, Ordering::Release);
        for (thread, poller) in pollers.into_iter().enumerate() {
            let plane = Arc::clone(self);
            let started = thread::Builder::new()
                .name("ottla-io".to_owned())
                .spawn(move || plane.run(thread, poller))?;
            self.threads.lock().push(started);
        }
        Ok(())
    }

    /// Pauses or resumes serving. Connections stay open. For tests.
    pub fn pause(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Release);
        self.wake_all();
    }

    /// Sets the threads' clocks ahead of the system's. For tests that skip time.
    pub fn set_ahead(&self, shift: &ClockShift) {
        for connections in &self.connections {
            let mut connections = connections.lock();
            connections.clock.set_ahead(shift.ahead_ms(i64::MAX));
            connections.core.set_clock_shift(shift.clone());
        }
        self.wake_all();
    }

    /// Signals the threads to exit, without waiting.
    pub fn stop_nowait(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Stops the threads, and then closes all connections.
    pub fn stop(&self) {
        self.stop_nowait();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // `take` reports the thread's panics.
            let _ = thread.join();
        }
        for connections in &self.connections {
            connections.lock().end_all();
        }
    }

    fn run(&self, thread: usize, mut poller: Poller) {
        ottla_log::locking::time_this_thread();
        let mut wait = Some(Duration::ZERO);
        while !self.is_stopping.load(Ordering::Acquire) {
            let wait_max = if self.inboxes[thread].wakeup.may_sleep() {
                wait
            } else {
                Some(Duration::ZERO)
            };
            if poller.poll.poll(&mut poller.events, wait_max).is_err() {
                poller.events.clear(); // a signal interrupted the poll
            }
            while self.is_paused.load(Ordering::Acquire) && !self.is_stopping.load(Ordering::Acquire) {
                thread::sleep(ROUND_MAX);
            }
            let iteration = catch_unwind(AssertUnwindSafe(|| self.iterate(thread, &poller.events)));
            wait = iteration.unwrap_or_else(|panic| {
                self.keep_panic(panic);
                Some(ROUND_MAX)
            });
        }
    }

    /// Runs one iteration for each thread's state, in order, when the I/O threads are not running.
    ///
    /// # Errors
    /// An OS error, or the I/O thread is running.
    pub fn step(&self, now_ms: i64, wall_ms: i64) -> io::Result<()> {
        let mut pollers = self.pollers.lock();
        if pollers.is_empty() {
            return Err(io::Error::other(
                "cannot step the data plane while the I/O thread is running",
            ));
        }
        for (thread, Poller { poll, events }) in pollers.iter_mut().enumerate() {
            poll.poll(events, Some(Duration::ZERO))?;
            self.lock_thread(thread).clock = Clock::Manual { now_ms, wall_ms };
            let has_more = self.iterate(thread, events) == Some(Duration::ZERO) || events.iter().count() == EVENTS_MAX;
            let wakeup = &self.inboxes[thread].wakeup;
            if !wakeup.may_sleep() || has_more {
                wakeup.ring();
            }
        }
        Ok(())
    }

    /// Returns a descriptor that is readable when `step` has work before the next deadline.
    pub fn step_descriptor(&self) -> RawFd {
        self.poll_descriptor
    }

    /// Serves all connections that have work. Returns how long the thread may sleep.
    fn iterate(&self, thread: usize, events: &Events) -> Option<Duration> {
        self.inboxes[thread].wakeup.begin_iteration();
        let mut connections = self.lock_thread(thread);
        let now = connections.now();
        connections.record_events(events);
        wakeups::batched(|| connections.execute(now)); // verified Produce requests append here
        connections.accept(now);
        connections.collect_handshakes();
        connections.on_time(now);
        let mut touched = connections.take_touched(now).into_iter();
        let started = Instant::now();
        for session_id in touched.by_ref() {
            connections.run_slice(session_id, now);
            MutexGuard::bump(&mut connections);
            if started.elapsed() >= ROUND_MAX {
                break;
            }
        }
        for session_id in touched {
            connections.schedule_slice(session_id);
        }
        let started = Instant::now();
        for _ in 0..connections.ready.len() {
            let Some(session_id) = connections.ready.pop_front() else {
                break;
            };
            if let Some(connection) = connections.all.get_mut(&session_id) {
                connection.is_ready = false;
            }
            connections.run_slice(session_id, now);
            MutexGuard::bump(&mut connections);
            if started.elapsed() >= ROUND_MAX {
                break;
            }
        }
        // One connection's request may complete another connection's response. For example, a follower's fetch can
        // complete a Produce request with acks=all.
        for session_id in connections.core.take_touched() {
            connections.schedule_slice(session_id);
        }
        connections.publish();
        if !connections.ready.is_empty() {
            return Some(Duration::ZERO);
        }
        let deadline_ms = connections.next_deadline_ms();
        connections.sleeps_until_ms = deadline_ms.unwrap_or(i64::MAX);
        let left_ms = deadline_ms?.saturating_sub(connections.now().now_ms);
        Some(Duration::from_millis(u64::try_from(left_ms).unwrap_or(0)))
    }

    /// Handles a log writer's completed writes on the writer's own thread: sends responses and serves delayed fetches.
    /// Wakes the first I/O thread if work remains. If its lock is taken, leaves all the work to it.
    fn process_completions(&self) {
        if !self.is_running.load(Ordering::Acquire) || self.is_paused.load(Ordering::Acquire) {
            return self.wake();
        }
        let process_completions = AssertUnwindSafe(|| {
            self.try_lock(0)
                .is_some_and(|mut connections| connections.process_completions())
        });
        let is_done = catch_unwind(process_completions).unwrap_or_else(|panic| {
            self.keep_panic(panic);
            false
        });
        if !is_done {
            self.wake();
        }
    }

    fn keep_panic(&self, panic: Box<dyn Any + Send>) {
        *self.panic.lock() = Some(panic);
        self.queue.notify();
    }
}

impl Connections {
    /// Returns the connections that have work for a reason other than an event on their own socket.
    fn take_touched(&mut self, now: ottla_plane::data_plane::Now) -> Vec<SessionId> {
        let mut touched = self.core.poll(now);
        for (session_id, result) in self.prefetcher.drain() {
            let Some(connection) = self.all.get_mut(&session_id) else {
                continue;
            };
            connection.warming = None;
            connection.is_warm = result.is_ok();
            if let Err(error) = result {
                self.abort(session_id, format!("reading a segment failed: {error}"));
            }
            touched.push(session_id);
        }
        if !self.queue.is_full() {
            touched.append(&mut self.held_back);
        }
        touched
    }

    /// Sends the responses that were waiting for a log writer's completed writes. Returns true if no work is left for
    /// the I/O thread. With several I/O threads, each sends its own responses, so that the writer is no bottleneck.
    fn process_completions(&mut self) -> bool {
        let now = self.now();
        let mut is_done = true;
        for session_id in self.core.process_completions(now) {
            if self.has_other_threads() {
                self.schedule_slice(session_id);
                is_done = false;
            } else {
                is_done &= self.send_ready(session_id, now);
            }
        }
        self.publish();
        let is_in_time = self
            .next_deadline_ms()
            .is_none_or(|deadline_ms| deadline_ms >= self.sleeps_until_ms);
        is_done && is_in_time && !self.core.has_touched()
    }
}
