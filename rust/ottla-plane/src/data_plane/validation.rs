//! Runs expensive validation of produced batches (decompression, recompression) off the event loop.
//!
//! A connection decodes no further requests until its validation is done, so its records stay in order. Other
//! connections are not blocked. Workers serve requests round-robin, one batch at a time, so a request with many highly
//! compressed batches delays another request by at most one batch.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};

use bytes::BytesMut;
use ottla_log::cache::lock;
use ottla_record::batch::BatchHeader;
use ottla_record::clock_shift::ClockShift;
use ottla_record::compression::Codec;
use ottla_record::validate::{ProduceRejection, ValidateContext, validate_produce};

use super::{SessionId, Waker};
use crate::session::waiting::Checked;

/// Compressed payloads of at least this size are validated on a worker thread. For smaller payloads, switching threads
/// costs more than the validation.
const DEEP_PAYLOAD_BYTES_MIN: usize = 8 * 1024;
/// Like `DEEP_PAYLOAD_BYTES_MIN`, for codecs that decompress at more than 1 GB/s.
const DEEP_FAST_PAYLOAD_BYTES_MIN: usize = 32 * 1024;

/// Maximum size to decompress on the event loop. A larger payload is validated again from the start by a worker.
const INLINE_EXPANSION_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of compressed batches per request to check on the event loop.
const INLINE_COMPRESSED_MAX: usize = 8;
/// Maximum record bytes per request to check on the event loop.
const INLINE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// `MESSAGE_TOO_LARGE`.
const MESSAGE_TOO_LARGE: i16 = 10;
/// `UNKNOWN_SERVER_ERROR`.
const UNKNOWN_SERVER_ERROR: i16 = -1;

/// One batch to check.
#[derive(Debug)]
pub struct Check {
    /// The batch; `None` if the request's records were null.
    pub records: Option<BytesMut>,
    /// The topic's rules and the request's context.
    pub context: ValidateContext,
    /// Set if a test has advanced the clock.
    pub clock_shift: Option<ClockShift>,
}

impl Check {
    /// Validates the batch. This is slow for large compressed batches.
    pub fn run(self) -> Checked {
        let records = self.records.unwrap_or_default();
        // A panic triggered by client data must fail one request, not kill a worker that all connections share.
        let check = AssertUnwindSafe(|| match self.clock_shift {
            None => validate_produce(records, &self.context),
            Some(shift) => shift.validate(records, &self.context),
        });
        catch_unwind(check).unwrap_or_else(|_| {
            Err(ProduceRejection {
                code: UNKNOWN_SERVER_ERROR,
                message: "record validation failed unexpectedly".to_owned(),
                record_errors: Vec::new(),
                is_of_request: false,
            })
        })
    }

    /// Validates the batch on the event loop. If the payload decompresses to more than `INLINE_EXPANSION_BYTES_MAX`,
    /// returns `Err(self)`, so that the caller can pass the check to a worker.
    fn run_inline(self) -> Result<Checked, Self> {
        let records = self.records.as_deref().unwrap_or_default();
        let is_compressed = BatchHeader::parse(records).is_ok_and(|header| header.codec() != Ok(Codec::None));
        if !is_compressed || self.context.expansion_limit_bytes <= INLINE_EXPANSION_BYTES_MAX {
            return Ok(self.run());
        }
        let quick = Self {
            records: self.records.clone(),
            context: ValidateContext {
                expansion_limit_bytes: INLINE_EXPANSION_BYTES_MAX,
                ..self.context
            },
            clock_shift: self.clock_shift.clone(),
        };
        match quick.run() {
            Err(rejection) if rejection.code == MESSAGE_TOO_LARGE => Err(self),
            checked => Ok(checked),
        }
    }

    /// Returns whether the batch header has the transactional flag.
    pub fn is_transactional(records: &[u8]) -> bool {
        BatchHeader::parse(records).is_ok_and(BatchHeader::is_transactional)
    }
}

/// The cost of validating one request, estimated from its batch headers and sizes.
#[derive(Debug, Default, Clone, Copy)]
pub struct Effort {
    is_deep: bool,
    compressed: usize,
    bytes: usize,
}

impl Effort {
    /// Adds a batch to the estimate. `recompresses` returns whether a codec differs from the topic's codec.
    pub fn add(&mut self, records: &[u8], recompresses: impl Fn(Codec) -> bool) {
        self.bytes += records.len();
        let Ok(Ok(codec)) = BatchHeader::parse(records).map(BatchHeader::codec) else {
            return;
        };
        self.compressed += usize::from(codec != Codec::None);
        let bytes_min = match codec {
            _ if recompresses(codec) => DEEP_PAYLOAD_BYTES_MIN,
            Codec::None => return,
            Codec::Gzip | Codec::Zstd => DEEP_PAYLOAD_BYTES_MIN,
            Codec::Snappy | Codec::Lz4 => DEEP_FAST_PAYLOAD_BYTES_MIN,
        };
        self.is_deep |= records.len() >= bytes_min;
    }

    /// Returns whether the checks must run on a worker.
    pub fn is_deep(self) -> bool {
        self.is_deep || self.compressed > INLINE_COMPRESSED_MAX || self.bytes > INLINE_BYTES_MAX
    }
}

/// The checks of one request, some of which may be done.
#[derive(Debug, Default)]
pub struct Checks {
    /// The result of each check; `None` if it has not run yet or the partition was removed.
    checked: Vec<Option<Checked>>,
    /// The remaining checks in reverse order, each with its index in `checked`.
    left: Vec<(usize, Check)>,
}

impl Checks {
    /// Creates the list from one check per partition of a request. An entry is `None` if its partition was removed.
    pub fn new(checks: Vec<Option<Check>>) -> Self {
        let mut all = Self::default();
        all.checked.resize_with(checks.len(), || None);
        all.left.extend(
            checks
                .into_iter()
                .enumerate()
                .filter_map(|(place, check)| Some((place, check?)))
                .rev(),
        );
        all
    }

    /// Runs the checks that are cheap enough for the event loop. Returns `false` if some remain for a worker.
    pub fn run_inline(&mut self) -> bool {
        let mut deep = Vec::new();
        while let Some((place, check)) = self.left.pop() {
            match check.run_inline() {
                Ok(checked) => self.checked[place] = Some(checked),
                Err(check) => deep.push((place, check)),
            }
        }
        deep.reverse();
        self.left = deep;
        self.left.is_empty()
    }

    /// Runs one check and returns whether any remain.
    fn step(&mut self) -> bool {
        if let Some((place, check)) = self.left.pop() {
            self.checked[place] = Some(check.run());
        }
        !self.left.is_empty()
    }

    /// Returns the results in request order.
    pub fn into_checked(self) -> Vec<Option<Checked>> {
        self.checked
    }
}

/// The checks of one request.
#[derive(Debug)]
pub struct Job {
    /// The connection that sent the request.
    pub session_id: SessionId,
    /// The request's entry in the connection's response queue.
    pub slot_id: u64,
    /// The checks to run.
    pub checks: Checks,
}

/// The results of a `Job`.
#[derive(Debug)]
pub struct Done {
    /// The connection that sent the request.
    pub session_id: SessionId,
    /// The request's entry in the connection's response queue.
    pub slot_id: u64,
    /// The results in request order; `None` if the partition was removed.
    pub checked: Vec<Option<Checked>>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<(Job, Arc<Results>)>,
    stopped: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
}

/// The finished jobs of one I/O thread.
struct Results {
    done: Mutex<Vec<Done>>,
    waker: Waker,
}

/// A pool of threads that validate batches. Without threads, the caller runs the queued jobs with `step`.
pub struct Validator {
    shared: Arc<Shared>,
    results: Arc<Results>,
    threads: Vec<JoinHandle<()>>,
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator")
            .field("threads", &self.threads.len())
            .finish_non_exhaustive()
    }
}

impl Validator {
    /// Starts `threads` workers; with 0, the caller runs `step`. A worker calls `waker` when results are ready.
    pub fn new(threads: usize, waker: Waker) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let threads = (0..threads)
            .map(|i| {
                let shared = Arc::clone(&shared);
                thread::Builder::new()
                    .name(format!("ottla-check-{i}"))
                    .spawn(move || work(&shared))
            })
            .collect::<Result<_, _>>()?;
        Ok(Self::of(shared, threads, waker))
    }

    fn of(shared: Arc<Shared>, threads: Vec<JoinHandle<()>>, waker: Waker) -> Self {
        let done = Mutex::default();
        Self {
            shared,
            results: Arc::new(Results { done, waker }),
            threads,
        }
    }

    /// Returns a handle to the same workers for another I/O thread. They stop when any handle is dropped.
    #[must_use]
    pub fn share(&self, waker: Waker) -> Self {
        Self::of(Arc::clone(&self.shared), Vec::new(), waker)
    }

    pub(super) fn waker(&self) -> Waker {
        Arc::clone(&self.results.waker)
    }

    /// Queues a job.
    pub fn submit(&self, job: Job) {
        let results = Arc::clone(&self.results);
        lock(&self.shared.queue).jobs.push_back((job, results));
        self.shared.work.notify_one();
    }

    /// Returns the jobs of this handle that were completed since the last call.
    pub fn drain(&self) -> Vec<Done> {
        std::mem::take(&mut lock(&self.results.done))
    }

    /// Runs one check, for use without threads. Returns `false` if the queue is empty.
    pub fn step(&self) -> bool {
        let Some((job, results)) = lock(&self.shared.queue).jobs.pop_front() else {
            return false;
        };
        step(&self.shared, job, results);
        true
    }
}

impl Drop for Validator {
    fn drop(&mut self) {
        lock(&self.shared.queue).stopped = true;
        self.shared.work.notify_all();
        for thread in self.threads.drain(..) {
            // A worker that panicked has already printed its message, and `drop` cannot propagate the panic.
            drop(thread.join());
        }
    }
}

/// Runs one check of a job, and requeues the job if it has more checks. Otherwise wakes the job's I/O thread, unless an
/// earlier result has done that.
fn step(shared: &Shared, mut job: Job, results: Arc<Results>) {
    if job.checks.step() {
        lock(&shared.queue).jobs.push_back((job, results));
        return;
    }
    let mut done = lock(&results.done);
    done.push(Done {
        session_id: job.session_id,
        slot_id: job.slot_id,
        checked: job.checks.into_checked(),
    });
    let is_first = done.len() == 1;
    drop(done);
    if is_first {
        (results.waker)();
    }
}

fn work(shared: &Shared) {
    loop {
        let mut queue = lock(&shared.queue);
        let (job, results) = loop {
            if queue.stopped {
                return;
            }
            if let Some(job) = queue.jobs.pop_front() {
                break job;
            }
            queue = queue.wait(&shared.work);
        };
        drop(queue);
        step(shared, job, results);
    }
}
