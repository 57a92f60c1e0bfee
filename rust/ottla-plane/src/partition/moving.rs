//! Moving a partition to another log directory of the same broker (`AlterReplicaLogDirs`, KIP-113).
//!
//! The partition stays online while its segments are copied into a temporary directory (Kafka's "future" directory). It
//! pauses only while the last bytes are copied and two directories are renamed: first the copy gets the partition's
//! name, then the original is renamed for deletion. The copy contains the marker file [`MOVED_IN`] until both renames
//! are durable, so if startup finds the partition twice, it deletes the directory with the marker. The partition's
//! role, followers and producer state stay in memory throughout.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ottla_log::error::{Error, Result};
use ottla_log::fs::{LogFile, OpenMode};
use ottla_log::log::GAPS_FILE;
use ottla_log::log_dir::{CheckpointCell, LogDir};
use ottla_log::meta::PARTITION_METADATA;
use ottla_log::segment::{Segment, file_name};
use ottla_log::walk::{Walk, WalkError};
use ottla_log::writer::LogIo;
use ottla_record::batch::BatchError;

use super::changes::lock;
use super::{Partition, Status};

/// The marker file in a copied partition directory whose original may still exist.
pub const MOVED_IN: &str = ".moved-in";
const BUFFER_BYTES: u64 = 1 << 20;

/// A value that is read without a lock and rarely replaced. Old values are not freed, so references to them stay valid.
#[derive(Debug)]
pub(super) struct Replaceable<T> {
    value: T,
    next: OnceLock<Box<Self>>,
}

impl<T> Replaceable<T> {
    pub fn new(value: T) -> Self {
        Self {
            value,
            next: OnceLock::new(),
        }
    }

    fn last(&self) -> &Self {
        let mut last = self;
        while let Some(next) = last.next.get() {
            last = next;
        }
        last
    }

    /// Replaces the value. The caller must hold the partition's maintenance lock.
    fn replace(&self, value: T) {
        self.last().next.get_or_init(|| Box::new(Self::new(value)));
    }
}

impl<T> Deref for Replaceable<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.last().value
    }
}

/// A move in progress. A caller that abandons the move must remove the partial copy (`future`).
#[derive(Debug)]
pub struct LogMove {
    partition: Arc<Partition>,
    target: Arc<LogDir>,
    future: PathBuf,
    generation: u32,
    /// For each file name, the segment that the file belongs to and the number of bytes copied. The segment is stored
    /// because compaction reuses file names for new segments.
    copied: BTreeMap<String, (Arc<Segment>, u64)>,
    /// For each `.log` file name, the number of bytes at the start of the copy that were verified as intact batches.
    verified: BTreeMap<String, u64>,
}

impl LogMove {
    /// Prepares to copy into `future_name`, a new directory in `target`. Non-blocking.
    pub fn new(partition: Arc<Partition>, target: Arc<LogDir>, future_name: &str) -> Self {
        let future = target.path().join(future_name);
        Self {
            partition,
            target,
            future,
            generation: 0,
            copied: BTreeMap::new(),
            verified: BTreeMap::new(),
        }
    }

    /// Returns the bytes of records copied so far. Non-blocking.
    pub fn size_bytes(&self) -> u64 {
        let logs = self.copied.iter().filter(|(name, _)| extension(name) == "log");
        logs.map(|(_, (_, bytes))| bytes).sum()
    }

    /// Copies and syncs about `bytes_max` bytes, and returns the number of bytes copied. A result below `bytes_max`
    /// means that the copy has caught up with the log. Blocking.
    ///
    /// # Errors
    /// `Storage`, `NoSpace`, `LogOffline`, `LogClosed`.
    pub fn copy(&mut self, bytes_max: u64) -> Result<u64> {
        let partition = Arc::clone(&self.partition);
        let _maintenance = lock(&partition.maintenance);
        self.check()?;
        self.copy_files(bytes_max, false)
            .map_err(Error::storage("copying a partition"))
    }

    /// Pauses the partition, completes the copy and switches to it. Blocking.
    ///
    /// # Errors
    /// See `copy`. After an error, `Partition::log_dir` returns the directory that holds the partition.
    pub fn finish(&mut self, wall_ms: i64) -> Result<()> {
        let partition = Arc::clone(&self.partition);
        let _maintenance = lock(&partition.maintenance);
        self.check()?;
        let (io, config, log_start_offset, end_offset) = {
            let mut state = lock(&partition.state);
            partition.check_online(&state)?;
            state.status = Status::Truncating;
            let log = &mut state.log;
            log.flush_for_close();
            (
                Arc::clone(&log.io),
                Arc::clone(&log.config),
                log.log_start_offset,
                log.next_offset,
            )
        };
        let generation = lock(&partition.state).log.generation;
        partition.dir.wait_written(&io);
        partition.catch_up_with_writer();
        let mut outcome = Ok(());
        partition.change_files(|| {
            let is_written = lock(&partition.state).log.written_offset == end_offset;
            if !is_written || io.failed_generation().is_some_and(|failed| failed >= generation) {
                return Err(Error::storage("moving a partition")(io::Error::other(
                    "its last writes failed",
                )));
            }
            let io = match self.switch(&io.cell, end_offset) {
                Ok(cell) => {
                    let path: Arc<Path> = self.target.path().join(partition.topic_partition.to_string()).into();
                    let io = LogIo::new(partition.id, partition.is_internal, generation, cell);
                    lock(&partition.state).log.relocate(
                        Arc::clone(&path),
                        Arc::clone(&self.target.queue),
                        Arc::clone(&io),
                    );
                    partition.dir.replace(Arc::clone(&self.target));
                    partition.path.replace(Arc::clone(&path));
                    let fs = &self.target.files.fs;
                    let unmarked = fs.remove_file(&path.join(MOVED_IN)).and_then(|()| fs.sync_dir(&path));
                    unmarked.map_err(Error::storage("moving a partition"))?;
                    io
                }
                Err(error) => {
                    self.target.remove_created_dir(&partition.topic_partition);
                    outcome = Err(error);
                    io
                }
            };
            partition.reload(&io, &config, log_start_offset, wall_ms)
        })?;
        outcome
    }

    fn check(&self) -> Result<()> {
        let (partition, target) = (&self.partition, &self.target);
        partition.check_online(&lock(&partition.state))?;
        partition.check_intact(&lock(&partition.state), i64::MIN..i64::MAX)?;
        if target.is_full() {
            return Err(Error::NoSpace {
                dir: target.path().display().to_string(),
                topic_partition: partition.topic_partition.clone(),
            });
        }
        if target
            .files
            .fs
            .read_dir(&target.path().join(partition.topic_partition.to_string()))
            .is_ok()
        {
            return Err(Error::storage("moving a partition")(
                io::ErrorKind::AlreadyExists.into(),
            ));
        }
        partition.finish_swap()
    }

    /// Completes the copy and renames both directories. On error, the original keeps its name.
    fn switch(&mut self, original: &CheckpointCell, end_offset: i64) -> Result<Arc<CheckpointCell>> {
        let fs = Arc::clone(&self.target.files.fs);
        self.copy_files(u64::MAX, true)
            .and_then(|_| self.check_complete())
            .and_then(|()| fs.open(&self.future.join(MOVED_IN), OpenMode::Create))
            .and_then(|_| fs.sync_dir(&self.future))
            .map_err(Error::storage("copying a partition"))?;
        let (source, name) = (&self.partition.dir, &self.partition.topic_partition);
        let cell = self.target.move_in(name, &self.future, original, end_offset)?;
        match source.move_out(name) {
            Err(error) if source.contains(name) => return Err(error),
            Err(error) => source.warn(&format!(
                "{name} has moved, but its old files could not be removed: {error}"
            )),
            Ok(()) => {}
        }
        Ok(cell)
    }

    /// Checks that the copy has every byte of every segment. The copy is treated as synced, so a later recovery would
    /// not detect missing data.
    fn check_complete(&self) -> io::Result<()> {
        let log = &lock(&self.partition.state).log;
        let closed = log.closed.iter().map(|closed| (&closed.segment, closed.size_bytes));
        for (segment, size_bytes) in closed.chain([(&log.active.segment, u64::from(log.active.size_bytes))]) {
            let name = file_name(segment.base_offset(), "log");
            let intact_bytes = self.verified.get(&name).copied().unwrap_or(0);
            if intact_bytes != size_bytes {
                let text = format!("{name} should have {size_bytes} bytes of records, but has {intact_bytes}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        }
        Ok(())
    }

    /// Verifies the checksums of the whole batches in the first `end` bytes of a copy, continuing from the last call.
    fn verify(&mut self, name: &str, copy: &dyn LogFile, end: u64) -> io::Result<()> {
        let verified = self.verified.entry(name.to_owned()).or_insert(0);
        let mut walk = Walk::new(copy, *verified, end);
        loop {
            match walk.next_batch() {
                Ok(Some(_)) => *verified = walk.position(),
                Ok(None)
                | Err(WalkError::Bad {
                    error: BatchError::Truncated { .. },
                    ..
                }) => return Ok(()),
                Err(error) => {
                    let error = io::Error::from(error);
                    return Err(io::Error::new(error.kind(), format!("{name} {error}")));
                }
            }
        }
    }

    /// Copies about `bytes_max` bytes to the future directory. Files that can still change in place are copied only
    /// while the partition is paused (`is_paused`).
    fn copy_files(&mut self, bytes_max: u64, is_paused: bool) -> io::Result<u64> {
        let (generation, active, segments) = {
            let log = &lock(&self.partition.state).log;
            let all = log
                .closed
                .iter()
                .map(|closed| &closed.segment)
                .chain([&log.active.segment]);
            let segments: BTreeMap<_, _> = all
                .map(|segment| (segment.base_offset(), Arc::clone(segment)))
                .collect();
            (log.generation, log.active.base_offset(), segments)
        };
        let (from, to) = (
            Arc::clone(&self.partition.dir.files.fs),
            Arc::clone(&self.target.files.fs),
        );
        to.create_dir_all(&self.future)?;
        let was_cut = std::mem::replace(&mut self.generation, generation) != generation;
        for (name, (segment, bytes)) in std::mem::take(&mut self.copied) {
            if !was_cut
                && segments
                    .get(&segment.base_offset())
                    .is_some_and(|now| Arc::ptr_eq(now, &segment))
            {
                self.copied.insert(name, (segment, bytes));
            } else {
                self.verified.remove(&name);
                to.remove_file(&self.future.join(name))?;
            }
        }
        let mut names: Vec<_> = from
            .read_dir(&self.partition.path)?
            .into_iter()
            .map(|entry| entry.name)
            .collect();
        names.sort_unstable();
        let mut moved = 0;
        for name in names {
            let base_offset = name.split('.').next().and_then(|digits| digits.parse::<i64>().ok());
            let segment = base_offset.and_then(|base_offset| segments.get(&base_offset));
            let is_wanted = match extension(&name) {
                "log" => segment.is_some(),
                "index" | "timeindex" | "txnindex" => segment.is_some() && (is_paused || base_offset != Some(active)),
                "snapshot" => is_paused,
                _ => is_paused && [PARTITION_METADATA, GAPS_FILE, "leader-epoch-checkpoint"].contains(&name.as_str()),
            };
            if is_wanted && moved < bytes_max {
                moved += self.copy_file(name, segment, bytes_max - moved)?;
            }
        }
        Ok(moved)
    }

    /// Copies a `.log` file incrementally, continuing from the last call. Copies any other file completely.
    fn copy_file(&mut self, name: String, segment: Option<&Arc<Segment>>, bytes_max: u64) -> io::Result<u64> {
        let source = match self
            .partition
            .dir
            .files
            .fs
            .open(&self.partition.path.join(&name), OpenMode::Read)
        {
            // A background job removed the file after the directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            opened => opened?,
        };
        let (size, done) = (source.size_bytes()?, self.copied.get(&name).map(|(_, bytes)| *bytes));
        if done == Some(size) {
            return Ok(0);
        }
        let (start, end) = if extension(&name) == "log" {
            let start = done.filter(|done| *done < size).unwrap_or(0);
            (start, size.min(start.saturating_add(bytes_max)))
        } else {
            (0, size)
        };
        let copy = self.target.files.fs.open(&self.future.join(&name), OpenMode::Create)?;
        copy.truncate(start)?;
        let mut buffer = vec![0; BUFFER_BYTES.min(end - start) as usize];
        for position in (start..end).step_by(BUFFER_BYTES as usize) {
            let part = &mut buffer[..BUFFER_BYTES.min(end - position) as usize];
            source.read_exact_at(part, position)?;
            copy.write_all_at(&[IoSlice::new(part)], position)?;
        }
        copy.sync_data()?;
        if extension(&name) == "log" {
            if start == 0 {
                self.verified.remove(&name);
            }
            self.verify(&name, &*copy, end)?;
        }
        if let Some(segment) = segment {
            self.copied.insert(name, (Arc::clone(segment), end));
        }
        Ok(end - start)
    }
}

/// Returns everything after the first dot.
fn extension(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, extension)| extension)
}
