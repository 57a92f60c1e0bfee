//! TLS handshakes run on two dedicated threads, so that a flood of handshakes does not delay connected clients.
//!
//! The I/O thread keeps polling the socket. When the socket is ready, the I/O thread moves the connection's TLS state
//! to a handshake thread, which advances the handshake as far as it can without waiting for the peer. A connection has
//! at most one such job at a time.

use std::io;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock, Weak};

use ottla_plane::data_plane::{SessionId, Waker};
use parking_lot::Mutex;

use crate::tls::Tls;

const THREADS: usize = 2;

type Job = (SessionId, Weak<OwnedFd>, Box<Tls>, Sender<Done>, Waker);
/// The queue of the handshake threads, once they are started.
pub type Jobs = Arc<OnceLock<Sender<Job>>>;
type Done = (SessionId, io::Result<Box<Tls>>);

/// One I/O thread's handle to the handshake threads. They exit when all handles are dropped.
pub struct Handshakes {
    jobs: Jobs,
    done: (Sender<Done>, Receiver<Done>),
    waker: Waker,
}

impl std::fmt::Debug for Handshakes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handshakes").finish_non_exhaustive()
    }
}

impl Handshakes {
    /// Creates a handle. `waker` is called when `drain` has results.
    pub fn new(jobs: Jobs, waker: Waker) -> Self {
        Self {
            jobs,
            done: channel(),
            waker,
        }
    }

    /// Starts the threads if they are not running.
    pub fn start(&self) -> io::Result<()> {
        if self.is_started() {
            return Ok(());
        }
        let (sender, jobs) = channel();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..THREADS {
            let jobs = Arc::clone(&jobs);
            std::thread::Builder::new()
                .name("ottla-handshake".to_owned())
                .spawn(move || run(&jobs))?;
        }
        self.jobs.get_or_init(|| sender);
        Ok(())
    }

    pub fn is_started(&self) -> bool {
        self.jobs.get().is_some()
    }

    /// Queues the next step of a handshake. The job is dropped if the connection closes before the job runs.
    pub fn submit(&self, session_id: SessionId, socket: Weak<OwnedFd>, tls: Box<Tls>) {
        if let Some(jobs) = self.jobs.get() {
            // Sending cannot fail, because the receiving threads outlive the sender.
            let _ = jobs.send((session_id, socket, tls, self.done.0.clone(), Arc::clone(&self.waker)));
        }
    }

    /// Returns the results of finished jobs. Each handshake is complete, has failed, or is waiting for its peer.
    pub fn drain(&self) -> Vec<Done> {
        self.done.1.try_iter().collect()
    }
}

fn run(jobs: &Mutex<Receiver<Job>>) {
    // Lower this thread's priority, so that handshakes do not take CPU time from connected clients. Only Linux has a
    // per-thread nice value.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(5);
    loop {
        let job = jobs.lock().recv();
        let Ok((session_id, socket, mut tls, done, wake)) = job else {
            return;
        };
        let Some(socket) = socket.upgrade() else { continue };
        let result = catch_unwind(AssertUnwindSafe(|| tls.continue_handshake(&socket)));
        let result = result.unwrap_or_else(|_| Err(io::Error::other("internal error")));
        drop(socket);
        if done.send((session_id, result.map(|()| tls))).is_ok() {
            wake();
        }
    }
}
