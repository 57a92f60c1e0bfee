//! The threads that make written records durable, so that the writer never waits for a sync.
//!
//! One thread commits the small appends of all logs to the journal. A pool syncs the segments of the other logs
//! concurrently, which lets the file system share its own commits between them.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::job::IoState;
use super::sync_state::{SyncKind, Tail};
use super::{BackgroundJob, Batch, LogIo, WriteQueue};
use crate::cache::lock;
use crate::completion::{Completion, Outcome};
use crate::descriptor_retry::is_out_of_files;
use crate::fs::OpenMode;
use crate::journal::{Checkpointer, Commit, Entry};
use crate::meta::PARTITION_METADATA;
use crate::segment::Segment;

/// Maximum number of segments that are synced at a time. The threads start when they are first needed.
const SYNC_THREADS_MAX: usize = 16;
/// A commit takes no further log once it has this many bytes.
const COMMIT_BYTES: usize = 4 << 20;
/// Minimum time between two commits that have only marks. No response waits for those, and they would compete with the
/// syncs of large appends.
const MARKS_INTERVAL: Duration = Duration::from_millis(10);
/// Delay before retrying a sync whose files could not be opened for lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The logs that wait for one kind of sync.
#[derive(Debug, Default)]
pub(super) struct Lane {
    state: Mutex<LaneState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct LaneState {
    logs: VecDeque<Arc<LogIo>>,
    /// Whether the journal may have marks to commit.
    has_marks: bool,
    threads: Vec<JoinHandle<()>>,
    idle_threads: usize,
    stopping: bool,
}

impl Lane {
    /// Waits for work. Returns `false` once the lane is stopped and empty.
    fn wait(&self) -> bool {
        let mut state = lock(&self.state);
        while state.logs.is_empty() && !state.has_marks {
            if state.stopping {
                return false;
            }
            state.idle_threads += 1;
            state = state.wait(&self.changed);
            state.idle_threads -= 1;
        }
        true
    }

    /// Waits until `duration` is over, or a log is queued, or the lane is stopped.
    fn rest(&self, duration: Duration) {
        let mut state = lock(&self.state);
        if state.logs.is_empty() && !state.stopping {
            // While this is set, further marks wake no thread.
            state.has_marks = true;
            state.idle_threads += 1;
            state.wait_timeout(&self.changed, duration);
            lock(&self.state).idle_threads -= 1;
        }
    }

    /// Wakes the thread for a new mark, unless it already knows of one.
    fn notify_mark(&self) {
        if !std::mem::replace(&mut lock(&self.state).has_marks, true) {
            self.changed.notify_one();
        }
    }

    /// Changes the lane, and wakes up to `threads` of its threads.
    fn update(&self, threads: usize, change: impl FnOnce(&mut LaneState)) {
        let mut state = lock(&self.state);
        change(&mut state);
        let woken = threads.min(state.idle_threads);
        drop(state);
        (0..woken).for_each(|_| self.changed.notify_one());
    }

    fn has_threads(&self) -> bool {
        !lock(&self.state).threads.is_empty()
    }
}

/// Applies `apply` to all items, on up to `SYNC_THREADS_MAX` threads if `has_threads`. The results keep their order.
pub(crate) fn map_concurrently<T: Sync, R: Send>(
    items: &[T],
    has_threads: bool,
    apply: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::with_capacity(items.len())));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(number) else { break };
            let result = apply(item);
            lock(&results).push((number, result));
        }
    };
    let threads = if has_threads { SYNC_THREADS_MAX } else { 1 };
    std::thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            // If a thread cannot start, the others do its share.
            let _ = Builder::new().name("log-sync".to_owned()).spawn_scoped(scope, work);
        }
        work();
    });
    let mut results = std::mem::take(&mut *lock(&results));
    results.sort_unstable_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// What a sync of a log's segments covers.
struct SegmentSync {
    segments: Vec<Arc<Segment>>,
    has_new_names: bool,
    is_first: bool,
}

impl WriteQueue {
    /// Starts the journal's thread and the first thread of the pool.
    pub(crate) fn start_sync_threads(&self) -> io::Result<()> {
        let journal = self.spawn("log-journal", |queue| {
            while queue.journal_lane.wait() {
                let has_only_marks = lock(&queue.journal_lane.state).logs.is_empty() && queue.journal.has_marks();
                queue.commit_journal();
                if has_only_marks {
                    queue.journal_lane.rest(MARKS_INTERVAL);
                }
            }
        })?;
        lock(&self.journal_lane.state).threads.push(journal);
        let first = self.spawn_for_segments()?;
        lock(&self.segment_lane.state).threads.push(first);
        Ok(())
    }

    fn spawn_for_segments(&self) -> io::Result<JoinHandle<()>> {
        self.spawn("log-sync", |queue| {
            while queue.segment_lane.wait() {
                queue.sync_next_log();
            }
        })
    }

    fn spawn(&self, name: &str, run: fn(&Self)) -> io::Result<JoinHandle<()>> {
        let queue = self.this.upgrade().ok_or(io::ErrorKind::NotFound)?;
        Builder::new().name(name.to_owned()).spawn(move || run(&queue))
    }

    /// Lets the sync threads end once their lanes are empty, and returns them. `step` runs any later syncs.
    pub(crate) fn stop_sync_threads(&self) -> Vec<JoinHandle<()>> {
        let mut threads = Vec::new();
        for lane in [&self.journal_lane, &self.segment_lane] {
            lane.update(usize::MAX, |state| {
                state.stopping = true;
                threads.append(&mut state.threads);
            });
        }
        threads
    }

    /// Runs the queued syncs on the calling thread. Returns `false` if there were none.
    pub(super) fn step_syncs(&self) -> bool {
        let mut any = false;
        while self.sync_next_log() {
            any = true;
        }
        self.commit_journal() || any
    }

    /// Passes the logs that `batch` has collected to the sync threads.
    pub(super) fn queue_syncs(&self, batch: &mut Batch) {
        if !batch.for_journal.is_empty() {
            let logs = batch.for_journal.drain(..);
            self.journal_lane.update(1, |lane| lane.logs.extend(logs));
        }
        if !batch.for_segments.is_empty() {
            self.segment_lane.update(batch.for_segments.len(), |lane| {
                lane.logs.extend(batch.for_segments.drain(..));
                let unserved = lane.logs.len().saturating_sub(lane.idle_threads);
                if !lane.threads.is_empty() {
                    let more = unserved.min(SYNC_THREADS_MAX - lane.threads.len());
                    // If a thread cannot start, the others do its share.
                    let started = (0..more).filter_map(|_| self.spawn_for_segments().ok());
                    lane.threads.extend(started);
                }
            });
        }
    }

    /// Commits the tails of the queued logs together. Returns `false` if there was nothing to commit.
    fn commit_journal(&self) -> bool {
        let (mut logs, has_marks) = {
            let mut lane = lock(&self.journal_lane.state);
            (std::mem::take(&mut lane.logs), std::mem::take(&mut lane.has_marks))
        };
        if logs.is_empty() && !has_marks {
            return false;
        }
        let mut batch = Batch::default();
        let (mut entries, mut size_bytes) = (Vec::with_capacity(logs.len()), 0);
        while size_bytes < COMMIT_BYTES
            && let Some(log) = logs.pop_front()
        {
            match take_entry(&log) {
                Some(entry) => {
                    size_bytes += entry.bytes.len();
                    entries.push(entry);
                }
                None => batch.for_segments.push(log),
            }
        }
        batch.for_journal.extend(logs);
        self.queue_syncs(&mut batch);
        let is_durable = self.commit(&entries);
        for Entry { log, next_offset, .. } in entries {
            let mut state = lock(&log.state);
            if is_durable {
                end_sync(&log, &mut state, Some(next_offset), &mut batch);
            } else {
                // This does not retry the failed sync: the segments are other files, with their own dirty pages.
                state.sync.postpone();
                batch.queue_sync(&log, &state);
            }
        }
        self.finish(batch);
        true
    }

    fn commit(&self, entries: &[Entry]) -> bool {
        let commit = self.journal.commit(entries);
        if let Commit::Failed(error) = &commit {
            self.warn(&format!(
                "the journal of {} is not used for a while, and each log is synced separately: {error}",
                self.dir.display()
            ));
        }
        let needs_checkpoint = matches!(commit, Commit::Failed(_) | Commit::Done { needs_checkpoint: true });
        if needs_checkpoint && !self.is_checkpoint_queued.swap(true, Ordering::AcqRel) {
            self.background_job(BackgroundJob::CheckpointJournal);
        }
        matches!(commit, Commit::Done { .. })
    }

    /// Syncs the segments of one queued log. Returns `false` if none was queued.
    fn sync_next_log(&self) -> bool {
        let Some(log) = lock(&self.segment_lane.state).logs.pop_front() else {
            return false;
        };
        let mut state = lock(&log.state);
        let (kind, _) = state.sync.begin();
        let next_offset = state.written_offset;
        let sync = SegmentSync {
            // Without a segment, the new names wait for the sync of the append that needs them.
            has_new_names: !state.unsynced.is_empty() && std::mem::take(&mut state.new_names),
            segments: std::mem::take(&mut state.unsynced),
            is_first: !state.has_durable_identity,
        };
        drop(state);
        let mut batch = Batch::default();
        // After a failed sync the state on disk is unknown, and a retry would succeed without writing the data
        // (fsync(2), "errors are reported once"). So never retry: always recover the log.
        if !log.cell.has_sync_failed()
            && let Err(error) = self.sync_files(&sync)
        {
            self.on_sync_failed(&log, &error);
        }
        let is_synced = !log.cell.has_sync_failed();
        let mut state = lock(&log.state);
        state.has_durable_identity |= sync.has_new_names;
        // The recovery point must not pass a rolled segment until that segment's indexes are durable too. The writer
        // holds the same lock while it decides whether to sync them (`Work::Settle`).
        if kind == SyncKind::Flush && log.cell.rolls_outstanding.load(Ordering::Acquire) == 0 {
            log.cell.advance_recovery_point(next_offset);
        }
        let marked = sync.segments.last().filter(|_| is_synced && kind == SyncKind::Shared);
        if let Some(segment) = marked {
            self.journal
                .add_mark(Arc::clone(&log), Arc::clone(segment), next_offset);
        }
        end_sync(&log, &mut state, is_synced.then_some(next_offset), &mut batch);
        drop(state);
        if marked.is_some() {
            self.journal_lane.notify_mark();
        }
        self.finish(batch);
        true
    }

    /// Like `try_sync_files`, but waits while no file descriptor is available, which says nothing about the disk.
    fn sync_files(&self, sync: &SegmentSync) -> io::Result<()> {
        loop {
            match self.try_sync_files(sync) {
                Err(error) if is_out_of_files(&error) && self.has_threads() => std::thread::sleep(RETRY_INTERVAL),
                result => return result,
            }
        }
    }

    /// Syncs the records and what startup needs to find them. Startup rebuilds indexes, epochs and producer state.
    fn try_sync_files(&self, sync: &SegmentSync) -> io::Result<()> {
        let fs = &self.files.fs;
        for segment in &sync.segments {
            segment.sync(&self.files)?;
        }
        let Some(segment) = sync.segments.last().filter(|_| sync.has_new_names) else {
            return Ok(());
        };
        if sync.is_first {
            // Without its topic id, the log could be taken for that of a later topic with the same name.
            match fs.open(&segment.dir().join(PARTITION_METADATA), OpenMode::ReadWrite) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                opened => opened?.sync_data()?,
            }
        }
        fs.sync_dir(segment.dir())?;
        if sync.is_first { fs.sync_dir(&self.dir) } else { Ok(()) }
    }
}

impl Checkpointer for WriteQueue {
    fn has_threads(&self) -> bool {
        self.segment_lane.has_threads()
    }

    /// Publishes the failure first, because further disk access may hang. Then records the failure on disk, in case
    /// the broker restarts before the partition has handled it.
    fn on_sync_failed(&self, log: &LogIo, error: &io::Error) {
        log.cell.has_sync_failed.store(true, Ordering::Release);
        let generation = log.generation.load(Ordering::Relaxed);
        lock(&log.state).failed = Some(generation);
        self.post_completion(super::failure(log, generation, false, error));
        let _ = self.inventory.note();
    }
}

/// Begins a log's sync through the journal. Returns `None` if only its segments can serve it by now.
fn take_entry(log: &Arc<LogIo>) -> Option<Entry> {
    let mut state = lock(&log.state);
    if !state.sync.fits_journal() || log.cell.has_sync_failed() {
        return None;
    }
    match state.sync.begin() {
        (
            _,
            Tail::Copied {
                segment,
                position,
                bytes,
            },
        ) => Some(Entry {
            log: Arc::clone(log),
            segment,
            position,
            bytes,
            next_offset: state.written_offset,
        }),
        _ => None,
    }
}

/// Ends a log's sync, which has reached `synced_offset` unless it failed. Queues the next one if it is requested.
fn end_sync(log: &Arc<LogIo>, state: &mut IoState, synced_offset: Option<i64>, batch: &mut Batch) {
    let Some(request) = state.sync.end() else { return };
    if let Some(next_offset) = synced_offset {
        state.synced_offset = next_offset;
        log.cell.advance_synced_offset(next_offset);
        batch.completions.push(Completion {
            partition: log.partition,
            outcome: Outcome::Synced {
                next_offset,
                generation: request.generation,
            },
        });
    }
    batch.gates.extend(request.gates);
    if state.sync.is_requested() {
        batch.queue_sync(log, state);
    }
}
