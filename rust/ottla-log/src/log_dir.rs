//! One log directory: its identity and lock, file system, write queue, writer thread and checkpoints.
//!
//! Appends are queued as jobs and reported as completions. Only the directory's writer writes to its logs, so a stalled
//! or failing disk blocks only the partitions on it. Simulations have no writer thread and call `step_writer` instead.

mod journaling;
mod moves;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use ottla_record::types::TopicPartition;

use crate::anchored_fs::AnchoredFs;
use crate::cache::{Cache, lock};
pub use crate::completion::{Completion, Outcome, PartitionId};
use crate::config::LogConfig;
use crate::descriptor_retry::DescriptorRetryFs;
use crate::error::{Error, Result};
use crate::fs::LogFs;
use crate::inventory::{CLEAN_SHUTDOWN, CLEAN_SHUTDOWN_FILE, DirState, Inventory, parse_dir_name};
pub use crate::inventory::{CheckpointCell, LastShutdown};
pub use crate::meta::LogDirMeta;
use crate::meta::{self, META_PROPERTIES};
use crate::readers::Readers;
use crate::recovery::{Recoveries, Recovering};
use crate::reserve_file;
use crate::segment::Files;
use crate::writer::{BackgroundJob, Gate, Job, LogIo, PROBE_FILE, Work, WriteQueue};

const LOCK_FILE: &str = ".lock";
/// The metadata log's topic. The Raft quorum manages and recovers its directory, which is never opened as a partition.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// How to open a log directory.
#[derive(Clone)]
pub struct LogDirOptions {
    /// The file system.
    pub fs: Arc<dyn LogFs>,
    /// The directory; created if absent.
    pub path: PathBuf,
    /// The `meta.properties` to write to a new directory, or to compare with that of an existing one. `directory_id`
    /// applies only to a new directory.
    pub meta: LogDirMeta,
    /// Called from the directory's threads, once per batch of completions. It must not block or call into the
    /// directory.
    pub waker: Arc<dyn Fn() + Send + Sync>,
    /// Runs the writer and the background worker on dedicated threads. If false, call `step_writer` and
    /// `step_background`.
    pub threads: bool,
    /// Maximum number of segment files that are kept open between uses.
    pub open_files_max: usize,
    /// Bytes of indexes of closed segments kept in memory.
    pub index_cache_bytes: usize,
    /// Ordinary appends are rejected while fewer than this many bytes are free, so that deletions, commits and
    /// checkpoints can still be written.
    pub reserved_bytes: u64,
}

impl std::fmt::Debug for LogDirOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogDirOptions")
            .field("path", &self.path)
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

/// A log directory, locked against other processes until it is closed or dropped.
#[derive(Debug)]
pub struct LogDir {
    path: PathBuf,
    meta: LogDirMeta,
    last_shutdown: LastShutdown,
    had_failed_logs: bool,
    journal_faults: Vec<String>,
    /// Detects that the disk was unmounted or swapped. All file access goes through it.
    pub anchor: Arc<AnchoredFs>,
    /// The file system and the caches that all segments share.
    pub files: Arc<Files>,
    /// The writer's queue.
    pub queue: Arc<WriteQueue>,
    readers: Arc<Readers>,
    /// Progress of the logs that are being recovered.
    pub recoveries: Recoveries,
    /// The logs in this directory and their checkpoints.
    pub inventory: Arc<Inventory>,
    /// See `set_aside_changes`.
    pub(crate) set_aside_changes: AtomicU64,
    /// For each log that has rejected corrupt batches from its leader, the offset that it had fetched.
    rejected_fetches: Mutex<BTreeMap<TopicPartition, i64>>,
    /// The settings of the log that was opened last.
    last_config: Mutex<Arc<LogConfig>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    has_threads: bool,
    lock: Mutex<Option<FileLock>>,
}

struct FileLock(#[allow(dead_code, reason = "held, not used")] Box<dyn Send + Sync>);

impl std::fmt::Debug for FileLock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileLock")
    }
}

/// Takes the exclusive lock of a directory.
fn take_lock(fs: &dyn LogFs, path: &Path) -> Result<Box<dyn Send + Sync>> {
    fs.lock(&path.join(LOCK_FILE)).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Error::DirectoryLocked {
            dir: path.display().to_string(),
        },
        _ => Error::Storage {
            doing: "locking the log directory",
            source: error,
        },
    })
}

/// Schedules the creation of the reserve file. Warns if this startup had to delete that file because the disk was full.
fn reserve_space(queue: &WriteQueue, path: &Path, reserved_bytes: u64, is_released: bool) {
    if is_released {
        let (dir, file) = (path.display(), reserve_file::RESERVE_FILE);
        queue.warn(&format!(
            "{dir} is full: the space reserved in {file} was released for this startup"
        ));
    }
    if reserved_bytes > 0 {
        queue.background_job(BackgroundJob::CreateReserveFile);
    }
}

impl LogDir {
    /// Reads a directory's `meta.properties`. Returns `None` if it was never formatted. Blocking.
    pub fn read_meta(fs: &dyn LogFs, path: &Path) -> Result<Option<LogDirMeta>> {
        meta::read(fs, path)
    }

    /// Locks and opens a directory, writing `meta.properties` if there is none. Blocking.
    ///
    /// Reads the checkpoints and the clean-shutdown marker, but opens no partition.
    ///
    /// # Errors
    /// `DirectoryLocked`, `DirectoryMismatch`, `MalformedFile` (`meta.properties` only), `Storage`.
    pub fn open(options: &LogDirOptions) -> Result<Arc<Self>> {
        let LogDirOptions { fs, path, .. } = options;
        fs.create_dir_all(path)
            .map_err(Error::storage("creating the log directory"))?;
        let file_lock = take_lock(&**fs, path)?;
        let is_released = options.reserved_bytes > 0
            && reserve_file::release_if_full(&**fs, path).map_err(Error::storage("freeing space on a full disk"))?;
        let meta = match meta::read(&**fs, path)? {
            Some(found) if found.cluster_id != options.meta.cluster_id || found.node_id != options.meta.node_id => {
                return Err(Error::DirectoryMismatch {
                    dir: path.display().to_string(),
                    expected: options.meta.owner(),
                    found: found.owner(),
                });
            }
            Some(found) => found,
            None => {
                // The entries of a new directory and of its ancestors must survive a power failure.
                for above in path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
                    fs.sync_dir(above)
                        .map_err(Error::storage("syncing the directory above the log directory"))?;
                }
                fs.replace(&path.join(META_PROPERTIES), options.meta.encode().as_bytes(), true)
                    .map_err(Error::storage("writing meta.properties"))?;
                options.meta.clone()
            }
        };
        let anchor = AnchoredFs::new(Arc::clone(fs), path.join(META_PROPERTIES))
            .map_err(Error::storage("opening meta.properties"))?;
        let open = Arc::new(Cache::new(options.open_files_max));
        let files = Arc::new(Files {
            fs: Arc::new(DescriptorRetryFs {
                fs: Arc::<AnchoredFs>::clone(&anchor),
                open: Arc::clone(&open),
            }),
            open,
            indexes: Cache::new(options.index_cache_bytes),
        });
        let inventory = Inventory::new(Arc::clone(&files.fs), path);
        let queue = WriteQueue::new(
            Arc::clone(&files),
            Arc::clone(&inventory),
            path.clone(),
            options.reserved_bytes,
            Arc::clone(&options.waker),
        );
        reserve_space(&queue, path, options.reserved_bytes, is_released);
        let mut state = DirState::default();
        for entry in fs.read_dir(path).map_err(Error::storage("listing the log directory"))? {
            if entry.is_dir && is_of_deleted(&entry.name) {
                queue.background_job(BackgroundJob::RemoveDir(path.join(&entry.name)));
            } else if entry.is_dir
                && let Some(topic_partition) = parse_dir_name(&entry.name)
                && *topic_partition.topic != *METADATA_TOPIC
            {
                state.found.insert(topic_partition);
            } else if entry.name == PROBE_FILE {
                queue.background_job(BackgroundJob::RemoveFiles(vec![path.join(PROBE_FILE)]));
            }
        }
        state.unopened.clone_from(&state.found);
        let is_empty = state.found.is_empty();
        *lock(&inventory.state) = state;
        let is_foreign = inventory.read_manifest(&|warning| queue.warn(warning));
        let is_foreign = is_foreign.map_err(Error::storage("reading the log manifest"))?;
        journaling::discard_if_superseded(&queue, path, is_foreign)?;
        let (last_shutdown, had_failed_logs) = inventory.take_last_shutdown(is_foreign)?;
        inventory.read_checkpoints(&|warning| queue.warn(warning));
        let journal_faults = journaling::replay(&queue, path, options.threads)?;
        let dir = Arc::new(Self {
            journal_faults,
            path: path.clone(),
            meta,
            last_shutdown,
            had_failed_logs,
            anchor,
            files,
            queue,
            readers: Readers::new(options.threads),
            recoveries: Recoveries::default(),
            inventory,
            set_aside_changes: AtomicU64::new(0),
            rejected_fetches: Mutex::default(),
            last_config: Mutex::default(),
            threads: Mutex::default(),
            has_threads: options.threads,
            lock: Mutex::new(Some(FileLock(file_lock))),
        });
        if is_empty {
            dir.inventory.note()?;
        }
        if options.threads {
            dir.start_threads()?;
        }
        Ok(dir)
    }

    fn start_threads(&self) -> Result<()> {
        let mut threads = lock(&self.threads);
        let writer = Arc::clone(&self.queue);
        let background_jobs = Arc::clone(&self.queue);
        let started = Error::storage("starting a thread");
        let spawn =
            |name: &str, run: Box<dyn FnOnce() + Send>| std::thread::Builder::new().name(name.to_owned()).spawn(run);
        let handles = spawn("log-writer", Box::new(move || writer.run_until_stopped())).and_then(|writer| {
            Ok([
                writer,
                spawn(
                    "log-background",
                    Box::new(move || background_jobs.run_background_jobs_until_stopped()),
                )?,
            ])
        });
        threads.extend(handles.map_err(started)?);
        self.queue
            .start_sync_threads()
            .map_err(Error::storage("starting a thread"))
    }

    /// Returns whether the last shutdown was clean. It synced every log, so a reboot since then has lost nothing.
    pub fn was_clean(&self) -> bool {
        matches!(self.last_shutdown, LastShutdown::Clean | LastShutdown::CleanEarlierBoot)
    }

    /// Returns whether the last run ended with its host, so that unsynced records may be lost.
    pub fn has_lost_power(&self) -> bool {
        self.last_shutdown == LastShutdown::PowerFailed
    }

    /// Returns whether the last run left logs that had failed, or that it could not open.
    pub fn had_failed_logs(&self) -> bool {
        self.had_failed_logs
    }

    /// Writes the recovery-point, log-start-offset, replication-offset and cleaner-offset checkpoints that changed.
    /// Blocking; call it every few seconds.
    ///
    /// # Errors
    /// `Storage`; the old checkpoints remain.
    pub fn write_checkpoints(&self) -> Result<()> {
        self.inventory.write_checkpoints()
    }

    /// Returns the settings for a log. Logs that are opened in a row with equal settings share one copy.
    pub fn share_config(&self, config: LogConfig) -> Arc<LogConfig> {
        let mut last = lock(&self.last_config);
        if **last != config {
            *last = Arc::new(config);
        }
        Arc::clone(&last)
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's `meta.properties`.
    pub fn meta(&self) -> &LogDirMeta {
        &self.meta
    }

    /// Returns the partitions found in the directory when it was opened, in order of name.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        lock(&self.inventory.state).found.iter().cloned().collect()
    }

    /// Returns how the last run ended.
    pub fn last_shutdown(&self) -> LastShutdown {
        self.last_shutdown
    }

    /// Returns the completions since the last call, in order. Non-blocking.
    pub fn drain_completions(&self) -> Vec<Completion> {
        self.queue.drain_completions()
    }

    /// Makes the writer call `process_completions` instead of the waker after it completes the queued jobs. Non-blocking.
    ///
    /// The writer holds no lock during the call, so `process_completions` may process the completions directly. Only
    /// the first callback registered takes effect.
    pub fn set_completion_handler(&self, process_completions: Box<dyn Fn() + Send + Sync>) {
        let _ = self.queue.completion_handler.set(process_completions);
    }

    /// Returns the bytes of queued appends that are not written yet, for back-pressure. Non-blocking.
    pub fn tail_bytes(&self) -> u64 {
        self.queue.tail_bytes()
    }

    /// Runs the queued jobs, on the writer thread or when there are no threads. Returns `false` if there were none.
    pub fn step_writer(&self) -> bool {
        self.queue.step()
    }

    /// Runs one background job (a sync of a rolled segment, a file removal) when there are no threads. Returns `false`
    /// if there was none.
    pub fn step_background(&self) -> bool {
        self.queue.step_background_job()
    }

    /// Returns the thread pool for blocking reads.
    pub fn readers(&self) -> &Arc<Readers> {
        &self.readers
    }

    /// Returns whether the directory rejects ordinary appends for lack of space. Non-blocking.
    pub fn is_full(&self) -> bool {
        self.queue.is_full()
    }

    /// Queues a job that deletes the reserve file if the disk is completely full, to free its space. Non-blocking.
    pub fn release_reserve(&self) {
        self.queue.background_job(BackgroundJob::ReleaseReserveFile);
    }

    /// Queues a check that the disk is still mounted at the directory's path. Appends to files that are already open
    /// would not detect an unmounted disk. Non-blocking.
    pub fn queue_anchor_check(&self) {
        if self.has_threads {
            self.queue
                .background_job(BackgroundJob::CheckAnchor(Arc::clone(&self.anchor)));
        }
    }

    /// Queues a warning for `drain_warnings`. Non-blocking.
    pub fn warn(&self, warning: &str) {
        self.queue.warn(warning);
    }

    /// Records that a follower has fetched corrupt batches from `offset`, for `take_rejected_fetches`. Non-blocking.
    pub fn on_rejected_fetch(&self, topic_partition: &TopicPartition, offset: i64) {
        lock(&self.rejected_fetches).insert(topic_partition.clone(), offset);
    }

    /// Returns the rejected fetches since the last call, so that their leaders can verify their logs. Non-blocking.
    pub fn take_rejected_fetches(&self) -> BTreeMap<TopicPartition, i64> {
        std::mem::take(&mut *lock(&self.rejected_fetches))
    }

    /// Returns the logs that are being recovered, with their progress. Non-blocking.
    pub fn recovering(&self) -> Vec<Recovering> {
        self.recoveries.list()
    }

    /// Returns the warnings since the last call, for the broker's log. Non-blocking.
    ///
    /// They describe problems that take no log offline: a failed checkpoint write or file removal, or an unreadable
    /// batch.
    pub fn drain_warnings(&self) -> Vec<String> {
        std::mem::take(&mut *lock(&self.queue.warnings))
    }

    /// Stops the threads, syncs, writes the checkpoints and the clean-shutdown marker, and unlocks. Blocking.
    ///
    /// Call it after closing every partition.
    ///
    /// # Errors
    /// `Storage`: the shutdown then does not count as clean. The directory is still unlocked.
    pub fn close(&self) -> Result<()> {
        self.readers.stop();
        self.queue.stop();
        for thread in lock(&self.threads).drain(..).chain(self.queue.stop_sync_threads()) {
            if thread.join().is_err() {
                self.queue.warn("a thread of the log directory panicked");
            }
        }
        while self.queue.step() || self.queue.step_background_job() {}
        let result = self.mark_clean();
        lock(&self.lock).take();
        result
    }

    fn mark_clean(&self) -> Result<()> {
        let fs = &self.files.fs;
        let all_closed = {
            let state = lock(&self.inventory.state);
            state.unopened.is_empty() && state.cells.values().all(|cell| cell.is_closed_whole())
        };
        if all_closed {
            fs.sync_all(&self.path)
                .inspect_err(|_| self.inventory.record_failed(|_| true))
                .map_err(Error::storage("syncing the log directory"))?;
            for cell in lock(&self.inventory.state).cells.values() {
                cell.advance_recovery_point(cell.closed_at.load(Ordering::Acquire));
            }
        } else {
            self.inventory.record_failed(|cell| !cell.is_closed_whole());
        }
        self.write_checkpoints()?;
        if all_closed {
            let closed = self.queue.journal.close();
            closed.map_err(Error::storage("removing the journal"))?;
            fs.replace(&self.path.join(CLEAN_SHUTDOWN_FILE), CLEAN_SHUTDOWN, true)
                .map_err(Error::storage("writing the clean-shutdown marker"))?;
        }
        Ok(())
    }

    /// Deletes an obsolete partition, whose topic was deleted while the broker was down. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn discard(&self, topic_partition: &TopicPartition) -> Result<()> {
        if let Some(renamed) = self.move_away(topic_partition, DELETED_SUFFIX)? {
            // The partition may return to another log directory, and a power failure must not duplicate it.
            let synced = self.files.fs.sync_dir(&self.path);
            synced.map_err(Error::storage("syncing the log directory"))?;
            self.queue.background_job(BackgroundJob::RemoveDir(renamed));
        }
        self.inventory.record_opened(topic_partition)
    }

    /// Renames the directory of a partition that is not in the cluster metadata by adding the suffix `-stray`. Returns
    /// the new path. Blocking.
    ///
    /// # Errors
    /// `Storage`.
    pub fn set_aside(&self, topic_partition: &TopicPartition) -> Result<Option<PathBuf>> {
        let renamed = self.move_away(topic_partition, STRAY_SUFFIX)?;
        // Otherwise a power failure could bring the partition back, as a duplicate that prevents the startup.
        self.files.fs.sync_dir(&self.path).map_err(|source| Error::Storage {
            doing: "syncing the log directory",
            source,
        })?;
        self.inventory.record_opened(topic_partition)?;
        Ok(renamed)
    }

    /// Unregisters a partition and renames its directory. Returns `None` if the directory was never created.
    fn move_away(&self, topic_partition: &TopicPartition, suffix: &str) -> Result<Option<PathBuf>> {
        self.release_from_journal(topic_partition, suffix == DELETED_SUFFIX)?;
        let from = self.path.join(topic_partition.to_string());
        let read_id = || meta::decode_partition(&self.files.fs.read(&from.join(meta::PARTITION_METADATA)).ok()?);
        let stray_id = (suffix == STRAY_SUFFIX).then(read_id).flatten();
        let number = {
            let mut state = lock(&self.inventory.state);
            let entry = state.cells.remove(topic_partition).and_then(|cell| cell.entry());
            state.found.remove(topic_partition);
            state.rejected.remove(topic_partition);
            state.missing.remove(topic_partition);
            // If another topic's directory has taken the place of the recorded log, that log is still missing.
            if let Some(entry) = entry.filter(|entry| stray_id.is_some_and(|id| id != entry.contents.topic_id)) {
                state.missing.insert(topic_partition.clone(), entry);
            }
            state.removals += 1;
            state.removals
        };
        // An entry without a directory would count as a loss if the replica returned. A failure does not stop the
        // removal, which may be what frees a full disk.
        if let Err(error) = self.inventory.write_manifest_of(Some(topic_partition)) {
            self.warn(&error.to_string());
        }
        // Kafka appends 32 hex digits and truncates the name to fit a file name of 255 bytes.
        let mut name = topic_partition.to_string();
        name.truncate(255 - 32 - 1 - suffix.len());
        let mut number = u128::from(number);
        let to = loop {
            let to = self.path.join(format!("{name}.{number:032x}{suffix}"));
            match self.files.fs.read_dir(&to) {
                Err(_) => break to,
                Ok(_) => number += 1 << 64,
            }
        };
        match self.files.fs.rename(&from, &to) {
            Ok(()) => Ok(Some(to)),
            // A partition's directory is created only with its first file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::Storage {
                doing: "renaming a partition's directory",
                source: error,
            }),
        }
    }

    /// Returns whether the partition was found in the directory at startup or has been added since. Non-blocking.
    pub fn contains(&self, topic_partition: &TopicPartition) -> bool {
        lock(&self.inventory.state).found.contains(topic_partition)
    }

    /// Creates the directory of a partition that no log directory contains. Blocking.
    ///
    /// Returns `false` if it already exists, and then registers it as if it had been found at startup.
    ///
    /// # Errors
    /// `Storage`: nothing was created. This includes a missing `meta.properties`: an unmounted disk leaves an empty
    /// mount point, and a partition created there would be hidden when the disk is mounted again.
    pub fn create_partition_dir(&self, topic_partition: &TopicPartition) -> Result<bool> {
        let fs = &self.files.fs;
        fs.file_size_bytes(&self.path.join(META_PROPERTIES))
            .map_err(Error::storage("looking for the log directory's meta.properties"))?;
        let path = self.path.join(topic_partition.to_string());
        match fs.read_dir(&path) {
            Ok(_) => {
                lock(&self.inventory.state).found.insert(topic_partition.clone());
                Ok(false)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                fs.create_dir_all(&path)
                    .map_err(Error::storage("creating a partition's directory"))?;
                Ok(true)
            }
            Err(error) => Err(Error::storage("looking for a partition's directory")(error)),
        }
    }

    /// Removes the directory that `create_partition_dir` created for a partition that then failed to open. Blocking.
    ///
    /// Do not call it for a directory that already existed. Returns whether the directory is gone; otherwise the
    /// partition stays registered.
    pub fn remove_created_dir(&self, topic_partition: &TopicPartition) -> bool {
        let path = self.path.join(topic_partition.to_string());
        let removed = self.files.fs.remove_dir_all(&path);
        let is_gone = removed.map_or_else(|error| error.kind() == std::io::ErrorKind::NotFound, |()| true);
        let mut state = lock(&self.inventory.state);
        if is_gone {
            state.found.remove(topic_partition);
            state.cells.remove(topic_partition);
        } else {
            state.found.insert(topic_partition.clone());
        }
        is_gone
    }

    /// Blocks until this log's queued jobs and their syncs are done. Without threads, runs them on the calling thread.
    pub fn wait_written(&self, log: &Arc<LogIo>) {
        let gate = Arc::new(Gate::default());
        self.queue.submit(Job {
            log: Arc::clone(log),
            generation: u32::MAX,
            work: Work::Barrier(Arc::clone(&gate)),
        });
        if self.has_threads && !lock(&self.threads).is_empty() {
            gate.wait();
        } else {
            while !gate.is_open() && self.queue.step() {}
        }
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        self.readers.stop();
        self.queue.stop();
        let own_id = std::thread::current().id();
        for thread in lock(&self.threads).drain(..).chain(self.queue.stop_sync_threads()) {
            // One of these threads may drop the last reference, inside the `set_completion_handler` callback.
            if thread.thread().id() != own_id {
                // A panic of the thread was already printed, so there is nothing to report.
                let _ = thread.join();
            }
        }
    }
}

const DELETED_SUFFIX: &str = "-delete";
/// Suffix for the directories of partitions that are not in the cluster metadata (KIP-858).
const STRAY_SUFFIX: &str = "-stray";

/// Returns whether a name is `<topic>-<partition>.<32 hex digits>-delete` (with a long prefix truncated), as left by a
/// deletion. Other directories with that suffix must not be removed.
fn is_of_deleted(name: &str) -> bool {
    let unique = name
        .strip_suffix(DELETED_SUFFIX)
        .and_then(|name| name.rsplit_once('.'))
        .map(|(_, unique)| unique);
    unique.is_some_and(|unique| unique.len() == 32 && unique.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
