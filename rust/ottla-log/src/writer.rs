//! The write queue of a log directory, whose single writer runs jobs and reports completions.
//!
//! The jobs of one log run in queue order. Consecutive appends are coalesced into one `pwritev`, and other threads
//! sync them (`syncs`). After a failure, every queued job of that log's generation is dropped, so nothing is ever written after a gap.
//! The log starts a new generation once it has rolled back the lost appends.

mod background_jobs;
mod job;
mod queue;
mod sync_state;
mod syncs;

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};

use background_jobs::BackgroundJobs;
pub use job::LogIo;
pub(crate) use job::{BackgroundJob, Gate, Job, Work};
use job::{IoState, run_length};
use queue::Queue;
pub use queue::WakeWriter;
pub(crate) use sync_state::SyncKind;
use sync_state::Tail;
use syncs::Lane;
pub(crate) use syncs::map_concurrently;

use crate::cache::lock;
use crate::completion::{Completion, Outcome};
use crate::descriptor_retry::is_out_of_files;
use crate::fs::OpenMode;
use crate::index::IndexEntry;
use crate::inventory::Inventory;
use crate::journal::Journal;
use crate::log::GAPS_FILE;
use crate::reserve_file::RESERVE_FILE_BYTES;
use crate::segment::{Files, Segment, overwrite, remove_if_there};
use crate::temp_files;
use crate::txn_index::AbortedTxnRow;

/// Completions are posted at least once per this many written bytes, however long the queue is.
const COMPLETION_INTERVAL_BYTES: usize = 1 << 20;
/// The capacity that an empty list of jobs may keep.
const JOBS_KEPT_MAX: usize = 1024;
/// Bytes written to probe whether a full disk has free space again.
const PROBE_BYTES: usize = 64 << 10;
/// Maximum bytes written between checks of the free space, which other programs also consume.
const FREE_SPACE_CHECK_INTERVAL_BYTES: u64 = 1 << 20;
/// Name of the file that the free-space probe writes.
pub(crate) const PROBE_FILE: &str = ".space-probe";

/// The job queue, the completions and the writer's state.
pub struct WriteQueue {
    pub(crate) files: Arc<Files>,
    inventory: Arc<Inventory>,
    dir: PathBuf,
    reserved_bytes: u64,
    /// Bytes that may be written before the free space is checked again.
    unchecked_bytes: AtomicU64,
    /// Whether the reserve file is missing for lack of disk space. It is created again once there is enough space.
    pub(crate) lacks_reserve_file: AtomicBool,
    waker: Arc<dyn Fn() + Send + Sync>,
    /// If set, a thread calls this instead of the waker after running the queued jobs or syncs. It holds no lock at
    /// that point, so the handler may process the completions directly.
    pub(crate) completion_handler: OnceLock<Box<dyn Fn() + Send + Sync>>,
    queue: Mutex<Queue>,
    queued: Condvar,
    pub(crate) journal: Journal,
    journal_lane: Lane,
    segment_lane: Lane,
    is_checkpoint_queued: AtomicBool,
    /// For the sync threads that start later.
    this: Weak<Self>,
    background_jobs: Mutex<BackgroundJobs>,
    background_jobs_changed: Condvar,
    completions: Mutex<Vec<Completion>>,
    tail_bytes: AtomicU64,
    full: AtomicBool,
    /// Errors that affect neither reads nor appends, such as a failed checkpoint or file removal.
    pub(crate) warnings: Mutex<Vec<String>>,
}

impl std::fmt::Debug for WriteQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteQueue")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

/// Returns whether the error means a full disk or an exceeded quota, rather than a disk failure.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

impl WriteQueue {
    pub(crate) fn new(
        files: Arc<Files>,
        inventory: Arc<Inventory>,
        dir: PathBuf,
        reserved_bytes: u64,
        waker: Arc<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            journal: Journal::new(Arc::clone(&files), Arc::clone(&inventory), dir.clone(), reserved_bytes),
            journal_lane: Lane::default(),
            segment_lane: Lane::default(),
            is_checkpoint_queued: AtomicBool::new(false),
            this: Weak::clone(this),
            files,
            inventory,
            dir,
            reserved_bytes,
            unchecked_bytes: AtomicU64::new(0),
            lacks_reserve_file: AtomicBool::new(false),
            waker,
            completion_handler: OnceLock::new(),
            queue: Mutex::default(),
            queued: Condvar::new(),
            background_jobs: Mutex::default(),
            background_jobs_changed: Condvar::new(),
            completions: Mutex::default(),
            tail_bytes: AtomicU64::new(0),
            full: AtomicBool::new(false),
            warnings: Mutex::default(),
        })
    }

    /// Calls the waker, which notifies the code that processes completions.
    pub(crate) fn wake_owner(&self) {
        (self.waker)();
    }

    pub(crate) fn tail_bytes(&self) -> u64 {
        self.tail_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Queues a completion that does not come from the writer, and calls the waker.
    pub fn post_completion(&self, completion: Completion) {
        lock(&self.completions).push(completion);
        self.wake_owner();
    }

    pub(crate) fn drain_completions(&self) -> Vec<Completion> {
        std::mem::take(&mut *lock(&self.completions))
    }

    /// Runs the queued syncs, then the queued jobs. Returns `false` if there were none.
    ///
    /// The syncs that these jobs request wait for the next step, so that a simulation sees the state in between.
    pub(crate) fn step(&self) -> bool {
        if self.is_full() {
            self.probe();
        }
        let has_synced = self.step_syncs();
        let mut jobs = std::mem::take(&mut lock(&self.queue).jobs);
        let any = has_synced || !jobs.is_empty();
        self.run(&mut jobs);
        any
    }

    /// Runs the writer thread until `stop` is called and the queue is empty.
    pub(crate) fn run_until_stopped(&self) {
        let mut jobs = Vec::new();
        loop {
            let mut queue = lock(&self.queue);
            while queue.jobs.is_empty() {
                if queue.stopping {
                    return;
                }
                queue.is_writer_asleep = true;
                queue = queue.wait(&self.queued);
                queue.is_writer_asleep = false;
            }
            // The queue gets the previous list's memory, so that an append need not allocate under two locks.
            std::mem::swap(&mut queue.jobs, &mut jobs);
            drop(queue);
            self.run(&mut jobs);
            jobs.clear();
            jobs.shrink_to(JOBS_KEPT_MAX);
        }
    }

    pub(crate) fn stop(&self) {
        let mut queue = lock(&self.queue);
        queue.stopping = true;
        self.wake_writer(queue);
        self.queued.notify_all();
        lock(&self.background_jobs).stopping = true;
        self.background_jobs_changed.notify_all();
    }

    fn run(&self, jobs: &mut [Job]) {
        if jobs.len() > 1 {
            // The stable sort groups each log's jobs and preserves their order.
            jobs.sort_by_key(|job| job.log.partition);
        }
        let mut batch = Batch::default();
        let mut rest = jobs;
        while let Some(first) = rest.first() {
            let log = Arc::clone(&first.log);
            let count = rest.iter().take_while(|job| Arc::ptr_eq(&job.log, &log)).count();
            let (of_log, others) = rest.split_at_mut(count);
            self.run_log(&log, of_log, &mut batch);
            rest = others;
        }
        self.finish(batch);
    }

    /// Queues the batch's syncs, publishes its completions and opens its gates. The caller must hold no lock.
    fn finish(&self, mut batch: Batch) {
        self.queue_syncs(&mut batch);
        let has_notifications = self.publish_completions(&mut batch);
        for gate in batch.gates {
            gate.open();
        }
        if has_notifications {
            self.completion_handler
                .get()
                .map_or_else(|| self.wake_owner(), |process_completions| process_completions());
        }
    }

    fn run_log(&self, log: &Arc<LogIo>, jobs: &mut [Job], batch: &mut Batch) {
        let mut state = lock(&log.state);
        let mut number = 0;
        while number < jobs.len() {
            let generation = jobs[number].generation;
            let dropped = state.failed.is_some_and(|failed| generation <= failed);
            let result = match &jobs[number].work {
                Work::Barrier(gate) => {
                    if !state.sync.open_when_synced(gate) {
                        batch.gates.push(Arc::clone(gate));
                    }
                    Ok(())
                }
                Work::Append { bytes, .. } if dropped => {
                    self.tail_bytes.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
                    Ok(())
                }
                // Remove files even after a failed write: that needs no free space and does not depend on earlier jobs.
                Work::Retire(paths) => {
                    self.retire(paths);
                    Ok(())
                }
                _ if dropped => Ok(()),
                Work::Append { .. } => {
                    let count = run_length(&jobs[number..]);
                    let appends = &jobs[number..number + count];
                    number += count - 1;
                    self.append(log, &mut state, appends, batch)
                }
                Work::Index {
                    segment,
                    suffix,
                    position,
                    bytes,
                    closing,
                } => self.write_index(segment, suffix, *position, bytes, *closing),
                Work::Overwrite { path, content } => {
                    if path.ends_with(GAPS_FILE) {
                        // Without this name, recovery would take the next batch for a torn write.
                        state.on_new_name();
                    }
                    if let Err(error) = overwrite(&*self.files.fs, path, content) {
                        self.warn(&format!("{} was not written: {error}", path.display()));
                    }
                    Ok(())
                }
                Work::Remove { path } => {
                    self.remove(path);
                    Ok(())
                }
                Work::Settle(topic_partition, segment) => {
                    let named = self.inventory.claim(topic_partition);
                    if log.cell.recovery_point() >= state.written_offset {
                        named.and_then(|()| self.sync_indexes(segment))
                    } else {
                        named
                    }
                }
                Work::Sync(kind) => {
                    batch.request_sync(log, &mut state, *kind, generation);
                    Ok(())
                }
            };
            if let Err(error) = result {
                self.fail(log, &mut state, generation, &error, batch);
            }
            number += 1;
        }
    }

    /// Writes contiguous appends to one segment.
    fn append(&self, log: &Arc<LogIo>, state: &mut IoState, jobs: &[Job], batch: &mut Batch) -> io::Result<()> {
        let mut slices = Vec::with_capacity(jobs.len());
        let (mut start, mut written_offset, mut sync) = (None, 0, None);
        let (mut size_bytes, generation) = (0, jobs[0].generation);
        for job in jobs {
            if let Work::Append {
                segment,
                position,
                bytes,
                next_offset,
                sync: wanted,
            } = &job.work
            {
                start.get_or_insert((segment, *position));
                slices.push(IoSlice::new(bytes));
                size_bytes += bytes.len();
                written_offset = *next_offset;
                sync = sync.max(*wanted);
            }
        }
        self.tail_bytes.fetch_sub(size_bytes as u64, Ordering::Relaxed);
        let Some((segment, position)) = start else {
            return Ok(());
        };
        if !log.critical && !self.has_space(size_bytes as u64)? {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        let file = segment.file(&self.files, position == 0)?;
        if let Err(error) = file.write_all_at(&slices, u64::from(position)) {
            if is_no_space(&error) {
                // Truncate the partial append. If that fails too, the log must be recovered before the next write.
                file.truncate(u64::from(position))?;
            }
            return Err(error);
        }
        if !state.unsynced.iter().any(|known| Arc::ptr_eq(known, segment)) {
            state.unsynced.push(Arc::clone(segment));
        }
        if position == 0 {
            state.on_new_name();
        }
        if sync == Some(SyncKind::Shared) {
            state.sync.copy_write(segment, position, &slices);
        } else {
            state.sync.tail = Tail::InSegments;
        }
        state.written_offset = written_offset;
        batch.completions.push(Completion {
            partition: log.partition,
            outcome: Outcome::Written {
                next_offset: written_offset,
                generation,
            },
        });
        if let Some(kind) = sync {
            batch.request_sync(log, state, kind, generation);
        }
        batch.written_bytes += size_bytes;
        if batch.written_bytes > COMPLETION_INTERVAL_BYTES {
            self.post(batch);
        }
        Ok(())
    }

    /// Returns whether `size_bytes` can be written without using the reserved space.
    fn has_space(&self, size_bytes: u64) -> io::Result<bool> {
        if self.reserved_bytes == 0 {
            return Ok(true);
        }
        let unchecked_bytes = self.unchecked_bytes.load(Ordering::Relaxed);
        if let Some(left_bytes) = unchecked_bytes.checked_sub(size_bytes) {
            self.unchecked_bytes.store(left_bytes, Ordering::Relaxed);
            return Ok(true);
        }
        let available_bytes = self.files.fs.available_bytes(&self.dir)?;
        let free_bytes = available_bytes.checked_sub(self.reserved_bytes);
        // Check more often as the free space shrinks.
        let unchecked_bytes = free_bytes.map_or(0, |free| (free / 2).min(FREE_SPACE_CHECK_INTERVAL_BYTES));
        self.unchecked_bytes.store(unchecked_bytes, Ordering::Relaxed);
        if free_bytes.is_some_and(|free| free >= RESERVE_FILE_BYTES as u64)
            && self.lacks_reserve_file.swap(false, Ordering::Relaxed)
        {
            self.background_job(BackgroundJob::CreateReserveFile);
        }
        Ok(free_bytes.is_some())
    }

    fn write_index(
        &self,
        segment: &Segment,
        suffix: &str,
        position: u64,
        bytes: &[u8],
        closing: bool,
    ) -> io::Result<()> {
        let path = segment.path(suffix);
        let write = || {
            let file = self.files.fs.open(&path, OpenMode::Create)?;
            file.write_all_at(&[IoSlice::new(bytes)], position)?;
            if closing {
                // The file may still hold entries for appends that were rolled back.
                file.truncate(position + bytes.len() as u64)?;
            }
            Ok(())
        };
        let result: io::Result<()> = write();
        if closing && result.is_err() && suffix != AbortedTxnRow::SUFFIX {
            // The write is not retried, so remove the file: a missing index is rebuilt on first use.
            remove_if_there(&*self.files.fs, &path)?;
        }
        result
    }

    fn fail(&self, log: &Arc<LogIo>, state: &mut IoState, generation: u32, error: &io::Error, batch: &mut Batch) {
        if is_no_space(error) {
            if !self.full.swap(true, Ordering::Relaxed) {
                self.warn(&format!(
                    "{} is full: records are rejected until space is freed",
                    self.dir.display()
                ));
                self.watch_for_space();
            }
        } else {
            self.warn(&format!("writing a log in {} failed: {error}", self.dir.display()));
        }
        // If no file descriptor was available, nothing was written. Treat that as transient, like a full disk.
        let no_space = is_no_space(error) || is_out_of_files(error);
        state.failed = state.failed.max(Some(generation));
        // The journal cannot record that a partial append was truncated.
        state.sync.tail = Tail::InSegments;
        batch.completions.push(failure(log, generation, no_space, error));
    }

    /// Queues the syncs collected in `batch`, publishes its completions and calls the waker.
    fn post(&self, batch: &mut Batch) {
        self.queue_syncs(batch);
        if self.publish_completions(batch) {
            self.wake_owner();
        }
    }

    /// Publishes the batch's completions. Returns `false` if there were none.
    fn publish_completions(&self, batch: &mut Batch) -> bool {
        batch.written_bytes = 0;
        if batch.completions.is_empty() {
            return false;
        }
        let mut completions = lock(&self.completions);
        for completion in batch.completions.drain(..) {
            // A newer completion of the same kind supersedes the previous one.
            match completions.last_mut() {
                Some(last) if last.is_followed_by(&completion) => *last = completion,
                _ => completions.push(completion),
            }
        }
        true
    }

    /// Checks whether a full disk has free space again. Also writes a probe file, because the reported space ignores
    /// quotas.
    fn probe(&self) {
        let fs = &self.files.fs;
        let path = self.dir.join(PROBE_FILE);
        let has_space = (|| {
            if fs.available_bytes(&self.dir)? < self.reserved_bytes + PROBE_BYTES as u64 {
                return Ok(false);
            }
            let file = fs.open(&path, OpenMode::Create)?;
            let written = file.write_all_at(&[IoSlice::new(&vec![0xa5; PROBE_BYTES])], 0);
            fs.remove_file(&path)?;
            written.map(|()| true)
        })();
        let has_space: io::Result<bool> = has_space;
        if has_space.unwrap_or(false) {
            self.full.store(false, Ordering::Relaxed);
            self.warn(&format!("{} has free space again", self.dir.display()));
        }
    }

    fn retire(&self, paths: &[PathBuf]) {
        let mut retired = Vec::new();
        for path in paths {
            let mut name = path.clone().into_os_string();
            name.push(temp_files::DELETED);
            match self.files.fs.rename(path, std::path::Path::new(&name)) {
                Ok(()) => retired.push(name.into()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => self.warn(&format!("{} was not removed: {error}", path.display())),
            }
        }
        self.background_job(BackgroundJob::RemoveFiles(retired));
    }

    fn remove(&self, path: &std::path::Path) {
        match self.files.fs.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.warn(&format!("{} was not removed: {error}", path.display()));
            }
            _ => {}
        }
    }

    pub(crate) fn warn(&self, warning: &str) {
        let mut warnings = lock(&self.warnings);
        // If warnings are drained slowly, keep the earliest ones, which show the cause.
        if warnings.len() < 1000 {
            warnings.push(warning.to_owned());
        }
    }
}

fn failure(log: &LogIo, generation: u32, no_space: bool, error: &io::Error) -> Completion {
    Completion {
        partition: log.partition,
        outcome: Outcome::Failed {
            generation,
            no_space,
            reason: error.to_string(),
        },
    }
}

#[derive(Default)]
struct Batch {
    completions: Vec<Completion>,
    for_journal: Vec<Arc<LogIo>>,
    for_segments: Vec<Arc<LogIo>>,
    gates: Vec<Arc<Gate>>,
    written_bytes: usize,
}

impl Batch {
    fn request_sync(&mut self, log: &Arc<LogIo>, state: &mut IoState, kind: SyncKind, generation: u32) {
        if state.sync.request(kind, generation) {
            self.queue_sync(log, state);
        }
    }

    fn queue_sync(&mut self, log: &Arc<LogIo>, state: &IoState) {
        if state.sync.fits_journal() {
            self.for_journal.push(Arc::clone(log));
        } else {
            self.for_segments.push(Arc::clone(log));
        }
    }
}
