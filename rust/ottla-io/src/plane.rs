//! The I/O thread and the state that it shares with other threads.

use std::any::Any;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Waker};
use ottla_plane::data_plane::{DataPlane, SessionId};
use ottla_record::clock_shift::ClockShift;
use parking_lot::{Mutex, MutexGuard};

use crate::clock::Clock;
use crate::connections::{Connections, WAKEUP};
use crate::inbox::{Command, Inbox};
use crate::queue::{Notifications, Queue};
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

/// A data plane with its connections.
pub struct Plane {
    connections: Mutex<Connections>,
    inbox: Inbox,
    queue: Arc<Queue>,
    wakeup: Arc<Wakeup>,
    /// `None` while the I/O thread owns the poller.
    poller: Mutex<Option<Poller>>,
    poll_descriptor: RawFd,
    thread: Mutex<Option<JoinHandle<()>>>,
    is_running: AtomicBool,
    is_stopping: AtomicBool,
    is_paused: AtomicBool,
    /// A panic caught on the I/O thread. It is re-raised when the control plane takes its notifications.
    panic: Mutex<Option<Box<dyn Any + Send>>>,
}

impl std::fmt::Debug for Plane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plane").finish_non_exhaustive()
    }
}

impl Plane {
    /// Creates a plane without connections. `make` builds the data plane, given the waker for its threads.
    ///
    /// # Errors
    /// An error from `make`, or an OS error.
    pub fn new<E: From<io::Error>>(
        make: impl FnOnce(Arc<dyn Fn() + Send + Sync>) -> Result<DataPlane, E>,
    ) -> Result<Arc<Self>, E> {
        let poll = Poll::new()?;
        let wakeup = Arc::new(Wakeup::new(Waker::new(poll.registry(), WAKEUP)?));
        let waking = Arc::clone(&wakeup);
        let waker: Arc<dyn Fn() + Send + Sync> = Arc::new(move || waking.wake());
        let core = make(Arc::clone(&waker))?;
        let queue = Arc::new(Queue::new()?);
        let log_dirs = core.log_dirs().to_vec();
        let registry = poll.registry().try_clone()?;
        let plane = Arc::new(Self {
            connections: Mutex::new(Connections::new(core, registry, waker, Arc::clone(&queue))),
            inbox: Inbox::default(),
            queue,
            wakeup,
            poll_descriptor: poll.as_raw_fd(),
            poller: Mutex::new(Some(Poller {
                poll,
                events: Events::with_capacity(EVENTS_MAX),
            })),
            thread: Mutex::default(),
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

    /// Acquires the lock on the connections. The I/O thread holds it while it serves one connection, for less than a
    /// millisecond. The caller must not hold another lock that other threads wait for.
    pub fn lock(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock()
    }

    /// Acquires the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, Connections>> {
        self.connections.try_lock()
    }

    /// Wakes the I/O thread to process changes made under the lock.
    pub fn wake(&self) {
        self.wakeup.wake();
    }

    /// Returns the connections that were accepted above a limit since the last call. A connection is available here by
    /// the time that `take` reports it as opened.
    pub fn take_provisional(&self) -> Vec<SessionId> {
        self.queue.take_provisional()
    }

    /// Enqueues a command for a connection.
    pub fn send(&self, session_id: SessionId, command: Command) {
        self.inbox.add(session_id, command);
        self.wakeup.wake();
    }

    /// Takes the pending notifications, with at most `requests_max` requests. Re-raises a panic that was caught on
    /// another thread.
    pub fn take(&self, requests_max: usize) -> Notifications {
        if let Some(panic) = self.panic.lock().take() {
            resume_unwind(panic);
        }
        let was_full = self.queue.is_full();
        let notifications = self.queue.take(requests_max);
        if was_full && !self.queue.is_full() {
            self.wakeup.wake();
        }
        notifications
    }

    /// Returns a descriptor that is readable while `take` has notifications.
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }

    /// Starts the I/O thread, which uses the system clocks. `monotonic_ns` is the caller's current monotonic time.
    ///
    /// # Errors
    /// An OS error, or the thread was already started.
    pub fn start(self: &Arc<Self>, monotonic_ns: i64) -> io::Result<()> {
        let poller = self.poller.lock().take();
        let poller = poller.ok_or_else(|| io::Error::other("the I/O thread is already started"))?;
        self.lock().clock = Clock::Running {
            started: Instant::now(),
            started_ns: monotonic_ns,
            ahead_ms: 0,
        };
        self.is_running.store(true, Ordering::Release);
        let plane = Arc::clone(self);
        let started = thread::Builder::new()
            .name("ottla-io".to_owned())
            .spawn(move || plane.run(poller));
        *self.thread.lock() = Some(started?);
        Ok(())
    }

    /// Pauses or resumes serving. Connections stay open. For tests.
    pub fn pause(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Release);
        self.wakeup.wake();
    }

    /// Sets the thread's clocks ahead of the system's. For tests that skip time.
    pub fn set_ahead(&self, shift: ClockShift) {
        let mut connections = self.lock();
        connections.clock.set_ahead(shift.ahead_ms(i64::MAX));
        connections.core.set_clock_shift(shift);
        drop(connections);
        self.wakeup.wake();
    }

    /// Signals the thread to exit, without waiting.
    pub fn stop_nowait(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wakeup.wake();
    }

    /// Stops the thread, and then closes all connections.
    pub fn stop(&self) {
        self.stop_nowait();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // `take` reports the thread's panics.
            let _ = thread.join();
        }
        self.lock().end_all();
    }

    fn run(&self, mut poller: Poller) {
        let mut wait = Some(Duration::ZERO);
        while !self.is_stopping.load(Ordering::Acquire) {
            let wait_max = if self.wakeup.may_sleep() {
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
            let iteration = catch_unwind(AssertUnwindSafe(|| self.iterate(&poller.events)));
            wait = iteration.unwrap_or_else(|panic| {
                self.keep_panic(panic);
                Some(ROUND_MAX)
            });
        }
    }

    /// Runs one iteration when there is no I/O thread.
    ///
    /// # Errors
    /// An OS error, or the I/O thread is running.
    pub fn step(&self, now_ms: i64, wall_ms: i64) -> io::Result<()> {
        let mut poller = self.poller.lock();
        let Some(Poller { poll, events }) = poller.as_mut() else {
            return Err(io::Error::other(
                "cannot step the data plane while the I/O thread is running",
            ));
        };
        poll.poll(events, Some(Duration::ZERO))?;
        self.lock().clock = Clock::Manual { now_ms, wall_ms };
        let wait = self.iterate(events);
        if !self.wakeup.may_sleep() || wait == Some(Duration::ZERO) {
            self.wakeup.ring();
        }
        Ok(())
    }

    /// Returns a descriptor that is readable when `step` has work before the next deadline.
    pub fn step_descriptor(&self) -> RawFd {
        self.poll_descriptor
    }

    /// Serves all connections that have work. Returns how long the thread may sleep.
    fn iterate(&self, events: &Events) -> Option<Duration> {
        self.wakeup.begin_iteration();
        let mut connections = self.lock();
        let now = connections.now();
        connections.record_events(events);
        connections.execute(self.inbox.take(), now);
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
    /// Wakes the I/O thread if work remains. If another thread holds the lock, leaves all the work to the I/O thread.
    fn process_completions(&self) {
        if !self.is_running.load(Ordering::Acquire) || self.is_paused.load(Ordering::Acquire) {
            return self.wakeup.wake();
        }
        let process_completions = AssertUnwindSafe(|| {
            self.try_lock()
                .is_some_and(|mut connections| connections.process_completions())
        });
        let is_done = catch_unwind(process_completions).unwrap_or_else(|panic| {
            self.keep_panic(panic);
            false
        });
        if !is_done {
            self.wakeup.wake();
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
    /// the I/O thread.
    fn process_completions(&mut self) -> bool {
        let now = self.now();
        let mut is_done = true;
        for session_id in self.core.process_completions(now) {
            is_done &= self.send_ready(session_id, now);
        }
        self.publish();
        let is_in_time = self
            .next_deadline_ms()
            .is_none_or(|deadline_ms| deadline_ms >= self.sleeps_until_ms);
        is_done && is_in_time && !self.core.has_touched()
    }
}
